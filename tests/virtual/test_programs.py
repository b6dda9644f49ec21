"""Programs with the library and a daemon: they share what both have, and neither complains."""

import shutil
from contextlib import suppress
from functools import partial

import pytest
import trio
from support.waiting import until

from scuttled import GONE, Log, Map, StateDirectory, replicate, save
from scuttled.errors import Refused, ScuttledError


def test_a_program_that_comes_and_goes_is_one_node_and_no_warning(fleet, daemon, tmp_path):
    async def exchange():
        """A program that starts, adds a key, and ends when both have all."""
        with StateDirectory(tmp_path / "program") as directory:
            model, log = directory.open(Map, "default"), directory.open(Log, "visits")
            model[f"visit {len(log.items())}"] = model.get("daemon")
            log.append(len(model))
            stream = await fleet.network.connect("program", daemon.address)
            return await replicate([model, log], stream, tail=False)

    daemon.cli("set", "daemon", "was here")
    for _ in range(5):
        result = fleet.time.do(exchange)
        assert (result.synced, result.left_out) == (True, {})
    assert daemon.text("ls").splitlines() == ["daemon", *(f"visit {n}" for n in range(5))]
    assert daemon.text("get", "visit 4") == "was here"
    assert len(daemon.text("-m", "visits", "get").split(",")) == 5
    assert len({source.partition(".")[0] for source in daemon.clock()}) == 2
    assert "warning" not in daemon.log()


def test_a_program_is_refused_by_a_daemon_whose_clock_is_wrong(fleet, daemon):
    async def link():
        stream = await fleet.network.connect("program", daemon.address)
        with pytest.raises(Refused, match="the clock of"):
            await replicate(Map(), stream)

    daemon.clock_ahead_s = -3600
    fleet.time.do(link)


@pytest.mark.parametrize("how", ["in one run", "restarted", "copied", "saved", "cloned"])
def test_deletions_count_once_a_program_has_shared_its_model(fleet, daemon, tmp_path, how):
    daemon.cli("set", "deleted", "the cluster's")
    daemon.cli("set", "dropped", "the cluster's")

    async def try_out_and_link():
        await trio.sleep(1)
        directory = StateDirectory(tmp_path / "program")
        model = directory.open(Map, "default")
        model["dropped"] = 1
        model.drop(model.now_ms())
        model["deleted"] = model["brought"] = 1
        del model["deleted"]
        if how == "saved":
            save(model, tmp_path / "file")
        elif how == "cloned":
            model.clone().dispose()
        if how != "in one run":
            directory.close()
            if how == "copied":
                shutil.copytree(tmp_path / "program", tmp_path / "copy")
            directory = StateDirectory(tmp_path / ("copy" if how == "copied" else "program"))
        with directory:
            stream = await fleet.network.connect("program", daemon.address)
            await replicate(directory.open(Map, "default"), stream, tail=False)

    fleet.time.do(try_out_and_link)
    kept = ["deleted", "dropped"] if how in ("in one run", "restarted", "copied") else []
    assert daemon.text("ls").splitlines() == ["brought", *kept]


def test_a_linked_program_blocks_no_wait_and_confirms_none(fleet):
    a, b = fleet.chain("a", "b")

    async def stay_linked():
        with suppress(ScuttledError):
            await replicate(Map("default"), await fleet.network.connect("program", a.address))

    b.kill9()
    a.restart()
    fleet.time.begin(stay_linked)
    a.wait("--peers", "1")
    assert "has not caught up" in a.fails(75, "wait", "--synced", "--timeout", "2s")
    b.start()
    a.cli("-m", "other", "set", "k", "v", "--wait", "all", "--timeout", "5s")
    a.wait("--peers", "2", "--synced")


@pytest.mark.parametrize("who", ["program", "daemon"])
def test_a_copy_from_before_the_first_link_deletes_its_own_keys(fleet, daemon, tmp_path, who):
    """The original has shared them meanwhile."""

    async def run_program(*, links, deletes=False):
        with StateDirectory(tmp_path / "program") as directory:
            model = directory.open(Map, "default")
            if not links:
                model["program"] = "v"
            if deletes:
                del model["program"]
            if links:
                stream = await fleet.network.connect("program", daemon.address)
                await replicate(model, stream, tail=False)
            return sorted(model)

    fleet.time.do(partial(run_program, links=False))
    daemon.cli("set", "daemon", "v")
    daemon.stop()
    state = tmp_path / "program" if who == "program" else daemon.data
    shutil.copytree(state, tmp_path / "backup")
    daemon.start()
    assert fleet.time.do(partial(run_program, links=True)) == ["daemon", "program"]
    daemon.stop()
    shutil.rmtree(state)
    shutil.copytree(tmp_path / "backup", state)
    daemon.start()
    if who == "daemon":
        daemon.cli("del", "daemon")
    keys = fleet.time.do(partial(run_program, links=True, deletes=who == "program"))
    assert keys == daemon.text("ls").split() == sorted({"daemon", "program"} - {who})


def test_a_slow_program_gets_a_deletion_although_the_first_daemon_joins(fleet, daemon):
    model = Map("default")

    async def stay_linked():
        with suppress(ScuttledError):
            await replicate(model, await fleet.network.connect("program", daemon.address))

    daemon.cli("set", "k", "v")
    fleet.time.begin(stay_linked)
    until(lambda: "k" in model, "the program to have the key")
    way = fleet.network.route(daemon.address, "program")
    way.block()
    daemon.set_many({f"large/{number}": "x" * 100_000 for number in range(50)})
    daemon.cli("del", "k")
    fleet.daemon("b", peers=["a"]).wait("--key", "large/49")
    way.unblock()
    until(lambda: len(model) == 50, "the program to have just the large keys")
    assert "k" not in model


def test_a_linked_program_reports_ended_leases_and_forgets_what_the_daemon_has(fleet, daemon):
    model, gone = Map("default"), []
    model.on("change", lambda key, value: value is GONE and gone.append(key))

    async def stay_linked():
        with suppress(ScuttledError):
            await replicate(model, await fleet.network.connect("program", daemon.address))

    fleet.time.begin(stay_linked)
    fleet.time.sleep(1)
    daemon.cli("set", "long", "v", "--ttl", "1h")
    daemon.cli("set", "short", "v", "--ttl", "2s")
    daemon.cli("set", "deleted", "v")
    daemon.cli("del", "deleted")
    fleet.time.sleep(3)
    assert gone == ["deleted", "short"]
    fleet.time.sleep(30)
    assert model.tombstones == 2, "other nodes may still need them"
    fleet.time.sleep(120)
    assert model.slot_names() == [b"long"]
    assert "whole state" not in daemon.log()
