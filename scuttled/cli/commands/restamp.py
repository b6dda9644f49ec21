"""`scuttled restamp`: give future-dated updates the present time.

The daemon refuses before 2020, and if most peers reject its clock. Until a restamp, machines that
were ahead together go on with each other and with new ones. They receive the writes of the rest,
except in a model whose deletions they have collected.

Afterwards, a node does not count the members that were ahead until they have restamped, too. It
dials them every 30 to 60 s, until it is restarted. `status` lists the last 20 corrections.
"""

import time

from scuttled.cli.context import Invocation
from scuttled.cli.declaration import command, option
from scuttled.util.units import format_duration


@command("restamp")
def restamp(
    invocation: Invocation,
    dry_run: bool = option("--dry-run", "Only show what would change."),
    yes: bool = option("--yes", "Do not ask."),
) -> None:
    """Give updates from the future the present time.

    Run it on each node whose status names it, and only if the clock is right: with a clock that is
    behind, replaced and deleted values can return. It first shows the updates of each model. OWN
    ones get the present time. Those of OTHERS are kept until any other value arrives. Drops, and
    the deletions of other nodes, are DISCARDED.

    Examples:
        scuttled restamp --dry-run
        scuttled restamp --yes
    """
    plan = invocation.request("restamp", dry_run=True)
    if not plan["ahead_ms"]:
        invocation.say("nothing to restamp: no update is from the future")
        return
    columns = "model own others discarded keys"
    invocation.show(plan["models"], {name.upper(): name for name in columns.split()}, columns)
    if not dry_run:
        now = time.strftime("%Y-%m-%d %H:%M %Z", time.localtime(plan["wall_ms"] / 1000))
        ahead = format_duration(plan["ahead_ms"] / 1000)
        invocation.check_can_ask("restamp", yes=yes)
        invocation.confirm(f"if it is {now}, these are up to {ahead} ahead; restamp them", yes=yes)
        invocation.request("restamp")
        invocation.say("restamped")
