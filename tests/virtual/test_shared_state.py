"""Signatures, `verify`, and the limit of what a node holds."""

from support.waiting import until


def test_signed_updates_pass_through_nodes_that_refuse_unsigned_ones(fleet):
    a = fleet.daemon("a", args=["--sign"])
    b = fleet.daemon("b", args=["--sign"], peers=["a"])
    c = fleet.daemon("c", args=["--sign"], peers=["b"])
    stranger = fleet.daemon("stranger", peers=["b"])
    a.cli("set", "k", "signed")
    c.wait("--key", "k=signed")
    stranger.wait("--key", "k=signed")
    stranger.cli("set", "k", "forged")
    b.wait_for_log("rejected updates in default from stranger: 1 not signed")
    assert b.ask("status")["doubted"]["not signed"]
    assert "doubted\t" in b.text("status")
    a.cli("set", "k", "again")
    c.wait("--key", "k=again")
    assert b.text("get", "k") == "again"
    node = b.ask("status")["node"]
    b.kill9()
    a.cli("set", "k", "while b was down")
    b.start()
    c.wait("--key", "k=while b was down")
    assert (b.data / "key").stat().st_mode & 0o777 == 0o600
    assert b.ask("status")["node"] == node


def test_a_state_that_was_written_without_signing_is_not_signed_later(fleet):
    a = fleet.daemon("a")
    a.cli("set", "k", "v")
    a.stop()
    a.args.append("--sign")
    assert "contains unsigned updates of node" in a.fails_to_start(78)
    a.args.remove("--sign")
    a.start()
    assert a.text("get", "k") == "v"


def test_a_state_that_was_signed_with_an_earlier_key_is_signed_with_the_new_one(fleet):
    a = fleet.daemon("a", args=["--sign"])
    b = fleet.daemon("b", args=["--sign"], peers=["a"])
    a.cli("set", "k", "old key")
    a.stop()
    (a.data / "key").unlink()
    a.start()
    a.cli("set", "l", "new key")
    b.wait("--key", "k=old key", "--key", "l=new key")


def test_verify_finds_and_repairs_contents_that_differ_under_equal_clocks(fleet):
    a = fleet.daemon("a")
    done = a.cli("verify")
    assert (done.stdout, b"no peer is linked" in done.stderr) == (b"", True)
    b = fleet.daemon("b", peers=["a"])
    fleet.wait_for_members(a, b)
    a.set_many({f"key{number:03}": str(number) for number in range(300)})
    for number in range(20):
        a.ask("set", model=f"m{number}", key="k", kind="text", value="v")
    fleet.wait_for_members(a, b)
    for daemon, peer in ((a, "b"), (b, "a")):
        found = daemon.json("verify")
        assert len(found) == 21
        assert {(row["name"], row["state"]) for row in found} == {(peer, "same")}
    b.damage(b"key123")
    for daemon in (a, b):
        code, out, err = daemon.run("-m", "default", "verify")
        assert (code, out.rstrip("\n").split("\t")[3:]) == (1, ["differs", "key123"])
        assert "equal clocks but different content" in err
        assert "default verify --repair" in err
    a.cli("verify", "--repair")
    until(lambda: a.state() == b.state(), "equal states")
    assert len(a.state()) == 300
    with a.begin("verify", "--timeout", "1s") as check:
        while check.poll() is None:
            b.ask("set", key="k", kind="text", value="v")
            fleet.time.sleep(0.02)
    assert check.returncode in (0, 75), "updates under way are no difference"
    b.pause()
    code, out, _ = a.run("-m", "default", "verify", "--timeout", "500ms")
    assert (code, out.split("\t")[3]) == (75, "silent")


def test_verify_reports_a_model_whose_type_differs_between_nodes(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    a.cli("model", "create", "jobs", "--type", "set")
    b.cli("-m", "jobs", "set", "two", "2")
    a.cli("join", b.address)
    until(lambda: len(a.members()) == 2, "b to be a member")
    for command in (["verify"], ["-m", "jobs", "verify"], ["verify", "--repair"]):
        assert "cannot compare jobs with b: model 'jobs' is a " in a.fails(1, *command)
    a.cli("-m", "default", "verify")


def test_writes_beyond_max_size_are_refused_until_keys_are_deleted(fleet):
    a, b = fleet.mesh("a", "b", env={"SCUTTLED_MAX_SIZE": "1MB", "SCUTTLED_KEEP_DELETED": "100ms"})
    lines = [b"key/%d\t%s\n" % (number, b"x" * 1000) for number in range(1300)]
    first, more = b"".join(lines[:800]), b"".join(lines[800:])
    a.cli("import", "--tsv", "-", stdin=first)
    error = a.fails(74, "import", "--tsv", "-", stdin=more)
    assert " of 1.0 MB (storage.max_size)" in error
    assert "hint: delete unused data" in error
    a.wait("--synced")
    b.fails(74, "import", "--tsv", "-", stdin=more)  # what a peer sent counts, too
    assert [problem["code"] for problem in b.ask("status")["diagnoses"]] == ["size"]
    b.cli("del", "--prefix", "key", "--yes")
    for daemon in (b, a):
        until(lambda d=daemon: d.cli("set", "k", "v", check=False).returncode == 0, "room again")
