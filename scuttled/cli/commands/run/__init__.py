"""`scuttled run`, and its other end, `scuttled on --orders`. tools/runs has their rules."""
