"""`scuttled run`, and its other end, `scuttled on --orders`. core/runs has their rules."""
