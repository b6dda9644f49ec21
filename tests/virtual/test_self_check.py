"""Daemons find differences by themselves, repair them, and report them."""


def test_a_key_that_two_daemons_lost_is_back_within_a_minute_of_writes(fleet):
    a, b, c = fleet.chain("a", "b", "c")
    a.set_many({f"key{number}": "v" for number in range(300)})
    c.wait("--key", "key299=v")
    a.wait("--synced")
    for daemon in (b, c):
        daemon.lose(b"key123")
    for number in range(300):
        (a, b, c)[number % 3].ask("set", key=f"hot{number % 7}", kind="text", value="v")
        fleet.time.sleep(0.2)
    assert c.text("get", "key123").strip() == "v"
    status = c.ask("status")
    (found,) = status["differences"]
    assert (found["model"], found["peer"], found["keys"]) == ("default", "b", ["key123"])
    assert (found["state"], status["differences_count"], status["healthy"]) == ("repaired", 1, True)
    assert "content of default differed from that of b (key123): repaired" in c.text("status")
    assert "content of default differed from that of b (key123): repairing" in c.log()


def test_a_difference_that_stays_makes_the_status_unhealthy(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "key", "v")
    b.wait("--key", "key=v")
    b.lose(b"key")
    b.node.models["default"]._accept = lambda source, records: None
    fleet.time.sleep(60)
    a.fails(1, "status", "--check")
    assert [problem["code"] for problem in a.ask("status")["diagnoses"]] == ["differs"]
    assert "a repair did not cure it" in a.log()
