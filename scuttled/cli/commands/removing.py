"""`scuttled forget` and `expel`: remove a machine from the cluster."""

from scuttled.cli import output
from scuttled.cli.commands.joining import invite_command
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import argument, command, option
from scuttled.errors import UsageError
from scuttled.util.units import format_names


@command("forget", dashes=1)
def forget(invocation: Invocation, node: str = argument("NODE", complete="members")) -> None:
    """Remove a dead NODE from the members; it may return.

    NODE is a name, an id or the beginning of one. Deletions no longer wait for it. Fails with 1
    while it answers. If it comes back, it is a member again. If it has missed deletions that were
    cleaned up meanwhile, it merges its state with that of the others, and reports the result.
    Warns if it is known to have writes that this node lacks.

    Examples:
        scuttled members                  # who is silent
        scuttled forget db7 || echo 'no such member, or it is still there'
    """
    member = invocation.request("forget", node=node)
    message = f"{member['name'] or member['node']} is forgotten"
    invocation.done(message, **member)
    if warning := member.get("warning"):
        output.say(f"scuttled: warning: {warning}")


@command("expel", dashes=1)
def expel(
    invocation: Invocation,
    node: str = argument("NODE", complete="members"),
    keep: bool = option("--keep-certificate", "Ban only its key; its certificate stays valid."),
    ban: bool = option("--ban-certificate", "Ban its certificate even if other machines use it."),
) -> None:
    """Ban an untrusted NODE, running or not, for good.

    NODE is a name, an id or the beginning of one. All nodes close their links to it as soon as they
    learn of this, and reject its updates. Updates that they accepted before are kept. Nodes that it
    admitted stay members, and are listed. To return, it needs a new key, and an invitation or a
    valid certificate. If the invitation that it has used is still open, withdraw it. Its
    certificate is banned, too, unless the same machine now uses that with a new key. If other
    machines share the certificate, this fails with 1 until you choose one of the options.

    Examples:
        scuttled members -j               # the nodes, with their keys
        scuttled expel db7 || echo 'no such node'
    """
    if keep and ban:
        raise UsageError("--keep-certificate cannot be used together with --ban-certificate")
    with invocation.connect() as client:
        if keep:
            # An older daemon would ignore the choice, and ban the certificate. It fails here.
            try:
                client.request("invitations")
            except UsageError:
                message = "the daemon runs an older release without --keep-certificate: restart it"
                raise UsageError(message) from None
        certificate = "keep" if keep else "ban" if ban else ""
        member = client.request("expel", node=node, certificate=certificate)
    name = member["name"]
    invocation.done(f"{name} ({member['node']}) is expelled", **member)
    if member["let_in"]:
        invocation.say(f"nodes that it admitted stay members: {', '.join(member['let_in'])}")

    # Report the ways by which it can still get in. An older daemon does not tell.
    sharers = format_names(member.get("shared_with", []))
    if member.get("certificate") == "kept":
        users = f", for {sharers}" if sharers else ""
        invocation.say(f"its certificate stays valid{users}: anyone who has a copy can join")
    elif sharers:
        invocation.say(f"locked out until they have a certificate with a new key: {sharers}")
    for invitation in member.get("invitations", ()):
        invocation.advise(
            f"{name} can join again with invitation {invitation}, which is still open",
            invite_command(invocation, "--withdraw", invitation),
        )
    for inviter in member.get("invited_by", ()):
        invocation.advise(
            f"{name} can join again if its invitation from {inviter} is still open",
            f"on {inviter}: scuttled invite --list",
        )
    if absent := format_names(member.get("absent", [])):
        invocation.advise(
            f"not up, and so not informed yet: {absent}; keep {name} away until they are back",
            "scuttled help expel a machine",
        )
