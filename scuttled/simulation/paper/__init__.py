"""The experiments of the scuttlebutt paper, repeated with its four orders and ours.

`experiments` has the two that `scuttled simulate --paper` runs. They count copies with
numpy. `spread` spreads one write from each of a thousand real replicas.

numpy and matplotlib come with the extra `plot`, and are only imported when they are needed.
                                                          [van Renesse et al. 2008; paper.md]
"""
