"""`scuttled forget` and `expel`: remove a machine from the cluster."""

from scuttled.cli.declaration import argument, command
from scuttled.cli.settings import Settings


@command("forget", dashes=1)
def forget(settings: Settings, node: str = argument("NODE", complete="members")) -> None:
    """Remove NODE, which is gone, from the members.

    NODE is a name, an id or the beginning of one. Deletions no longer wait for it. Fails with 1
    while it answers. If it comes back, it is a member again. If it has missed deletions that were
    cleaned up meanwhile, it adopts the state of the others and reports what happened to its own.

    Examples:
        scuttled members                  # who is silent
        scuttled forget db7 || echo 'no such member, or it is still there'
    """
    member = settings.request("forget", node=node)
    message = f"{member['name'] or member['node']} is forgotten"
    settings.done(message, node=member["node"], name=member["name"])


@command("expel", dashes=1)
def expel(settings: Settings, node: str = argument("NODE", complete="members")) -> None:
    """Ban a node from the cluster for good.

    NODE is a name, an id or the beginning of one. All nodes close their links to it as soon as they
    learn of this, and reject its updates. Updates that they accepted before are kept. Nodes that it
    admitted stay members, and are listed. To return, it needs a new key and an invitation.

    Examples:
        scuttled members -j               # the nodes, with their keys
        scuttled expel db7 || echo 'no such node'
    """
    member = settings.request("expel", node=node)
    settings.done(f"{member['name']} ({member['node']}) is expelled", **member)
    if member["let_in"]:
        settings.say(f"nodes that it admitted stay members: {', '.join(member['let_in'])}")
