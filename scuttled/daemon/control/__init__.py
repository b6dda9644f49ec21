"""The daemon's side of the control protocol (control.md): requests, answers and streams.

`server` reads requests and writes answers (trio). The rest is pure: `operation` says what an
operation is, each `*_operations` module has some, and `requests` has the table of all. `watch`
sends changes, `bulk_load` writes many keys, `conditions` is what requests wait for, and
`backpressure` delays writers.
"""
