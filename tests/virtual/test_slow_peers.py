"""A link that carries less than is written. `unit/core/node/test_throughput.py` has the rates."""

from base64 import b64encode
from random import Random

from support.examples import DOCS, passage, shows
from support.waiting import until

SLOW_BYTES_PER_S = 10_000
ENTRY_BYTES = 400  # of noise, which can't be compressed: some 23 a second get through


def _why(daemon):
    """Why writers of logs are slowed down."""
    return {row["type"]: row["why"] for row in daemon.ask("status")["flow"]}.get("log", "")


def test_writers_of_a_log_slow_down_to_what_the_slowest_link_carries(fleet):
    a, b, c = fleet.chain("a", "b", "c")
    for way in fleet.ways(b, c):
        way.bytes_per_s = SLOW_BYTES_PER_S
    a.cli("model", "create", "entries", "--type", "log")
    noise = Random(1)
    with a.client() as client:

        def write_for(seconds):
            """At most 60 entries a second. Returns how many were written."""
            count, ends_s = 0, fleet.time.now_s() + seconds
            while fleet.time.now_s() < ends_s:
                entry = b64encode(noise.randbytes(ENTRY_BYTES)).decode()
                client.request("call", model="entries", operation="append", args=[entry])
                fleet.time.sleep(1 / 60)
                count += 1
            return count

        # The manual shows what `status` says.
        words = passage(DOCS / "reference/troubleshooting.md", "flow ").replace("db1", "b")
        while not shows(f"…{words}…", a.on_terminal("status")[1]):
            assert fleet.time.now_s() < 120, "no writer was held back"
            write_for(1)
        assert "the link to c is behind" in _why(b)
        assert write_for(10) < 10 * SLOW_BYTES_PER_S / ENTRY_BYTES
        late = a.fails(75, "-m", "entries", "--timeout", "10ms", "call", "append", "late")
    assert late.startswith("scuttled: not written: delayed for ")
    for way in fleet.ways(b, c):
        way.heal()
    until(lambda: c.state("entries") == a.state("entries"), "all entries to arrive", poll_s=1)
    assert not any(b"late" in value for _, value, _ in c.state("entries").values())
