"""The pure core: no I/O, no clock, no randomness. From the bottom up:

    replica      the state of one node: updates, version vectors, logs
    models       the data types
    notices      what a node reports to its operator
    protocol     anti-entropy between two nodes
    membership   members, the failure detector, queries to all nodes
    trust        which machines may join
    services     instances of services, and which of them count
    node         owns models and links

The modules `scuttlebutt` and `slots` are names that release 0.1 has documented.
"""
