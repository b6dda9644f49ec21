"""Service discovery: which instances of a service run where, and which of them count.

Each machine lists its instances in its own row of `_members`, and writes it only on change
(`registrations`). The failure detector decides whether a row counts (`presence`, `directory`).
Nothing is renewed, so idle instances cost neither gossip nor disk writes.
"""
