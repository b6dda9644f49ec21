"""What a program's model gives to its peers, and what it lets them change."""

import io

import pytest
import trio
from support.streams import joined

from scuttled import Clock, Map, save
from scuttled.core.protocol import link
from scuttled.core.protocol.handshake import SEND_ONLY


@pytest.mark.parametrize(
    ("call", "shares"),
    [
        (lambda model: model.on("update", lambda event: None), False),
        (lambda model: model.history(Clock()), False),
        (lambda model: model.to_json(), False),
        (lambda model: model.clone(), True),
        (lambda model: save(model, io.BytesIO()), True),
    ],
    ids=["on", "history", "to_json", "clone", "save"],
)
async def test_a_deletion_reaches_peers_only_after_a_call_that_shares_the_model(call, shares):
    theirs = Map()
    theirs["k"] = "theirs"
    ours = Map()
    ours.author.hlc.observe(theirs.author.hlc.last)
    ours["k"] = "ours"
    call(ours)
    del ours["k"]
    async with joined(ours, theirs) as both:
        await both.synced.wait()
    assert theirs.get("k") == (None if shares else "theirs")


@pytest.mark.parametrize("is_peer_below", [False, True])
async def test_a_peer_that_ignores_the_direction_removes_nothing_from_a_send_only_model(
    monkeypatch, is_peer_below
):
    ours, theirs = Map(), Map()
    ours["k"] = "v"
    # The peer claims that it has had the key, and has forgotten its deletion.
    theirs["own"] = "v"
    theirs.commit(ours.clock.items())
    theirs.floor.merge(theirs.clock.items())
    if is_peer_below:
        ours["later"] = "v"
        ours.floor.merge(ours.clock.items())
    before = ours.to_json(), ours.clock.copy_times(), ours.floor.copy_times()
    monkeypatch.setattr(link, "directions", lambda own, _: (True, SEND_ONLY not in own.features))
    async with joined(ours, theirs, left={"send_only": True}):
        await trio.sleep(1)
    assert (ours.to_json(), ours.clock.copy_times(), ours.floor.copy_times()) == before
