"""Programs with the library and a daemon: they share what both have, and neither complains."""

from scuttled import Log, Map, StateDirectory, replicate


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
