"""Anti-entropy between two nodes: messages in, messages out. No I/O, no clock, no randomness.

Read the modules in this order: `messages`, `codec`, `sender`, `receiver`, `session` (one model on
one link), `exchange` (all models on one link), `link`. `host` is the interface through which a link
uses its node. docs/internals/protocol.md explains the conversation.
"""
