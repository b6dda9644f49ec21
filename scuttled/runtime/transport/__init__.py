"""Connections to other machines and programs: sockets, TLS, certificates and keys."""
