"""The version of this package, shown by commands and the daemon, and sent in every HELLO."""

__version__ = "0.5.0"
