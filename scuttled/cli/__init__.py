"""Command line of scuttled.

Begin with `declaration`: it lists all commands, and shows how one is declared. Their code is in
`commands`, and is imported when it is used. `cli` turns the declarations into commands of click.
The other modules are shared: `context` holds the global options, and `output` writes answers.
Commands parse, ask and print. The logic of the larger ones is in `tools`.
"""
