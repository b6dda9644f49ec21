"""Keys that runs have left, for the screens that show them."""

from scuttled.api.runs import Report, Run, pack


def last_runs(text):
    """Return a good run, an open one, junk, and a failed run with `text` wherever it can be."""
    machines = [["1", "web1", "ok"], ["2", f"web2{text}", "waiting"], ["3", "web3", "not started"]]
    return {
        "backup": pack(Run("r1", "", "ci", 1, machines[:1])),
        "clean": pack(Run("r2", "", "ci", 1, [["1", "web1", "unknown"]])),
        "deploy": pack(Run("r3", text, text, 1, machines)),
        "deploy/2": pack(Report(run="r3", state="failed", code=3, output=f"first\n{text}\n")),
        "junk": b"\xff",
        "no name": pack(Run("r4", "", "ci", 1, machines)),
    }
