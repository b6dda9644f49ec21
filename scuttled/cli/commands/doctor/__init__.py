"""`scuttled doctor`, and its checks of this machine and of the network.

If no daemon answers at a socket that the user has named, a state directory, port and peers are
checked only if variables or the configuration file of that socket name them.
"""
