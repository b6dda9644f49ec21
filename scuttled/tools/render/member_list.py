"""The members as templates see them: without anything that depends on this node's links."""

from typing import Any

from scuttled.api.status import MemberRow
from scuttled.client.client import Client
from scuttled.core.membership.addresses import is_for_others
from scuttled.errors import DataError
from scuttled.util.address import parse_address


def read_members(client: Client) -> list[dict[str, Any]]:
    """Return the members, this machine first. Raises DataError if the daemon knows no labels."""
    rows: list[MemberRow] = client.request("members", survey=False)["members"]
    if "labels" not in rows[0]:
        message = "the daemon is too old for members in templates; upgrade and restart it"
        raise DataError(message, hint="scuttled version")
    return [
        {
            "name": row["name"],
            "node": row["node"],
            # A row has a loopback address only while this node has a link to it.
            "address": parse_address(row["address"]).host if is_for_others(row["address"]) else "",
            "state": "up" if row["state"] in ("self", "seen") else row["state"],
            "labels": sorted({*row["labels"]}),
        }
        for row in rows
        if row["state"] != "invited" and not row.get("replaced")
    ]
