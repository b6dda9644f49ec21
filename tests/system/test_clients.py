"""Both kinds of clients with one daemon, in threads, in event loops, and over forks.

How they outlive a daemon is tested in unit/client and unit/test_aio.py.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from support.event_loops import LOOPS
from support.programs import run_program

from scuttled import aio


def test_both_clients_read_what_the_other_one_wrote(shared):
    many = {f"k{number:05}": number for number in range(3000)}
    few = {"v/text": "grüße", "v/bytes": b"\xff\0", "v/none": None}

    async def main(model):
        with shared.client() as client:
            async with aio.Client([shared.socket]) as other:
                await other.set_many(many, model=model)
                assert client.items("k*", model=model) == [*many.items()]
                client.set_many(few, model=model)
                assert dict(await other.items("v/", model=model)) == few
                assert await other.keys("v/?o*", model=model) == ["v/none"]
                assert client.delete("v/none", "nope", model=model) == 1
                assert await other.get("v/none", "gone", model=model) == "gone"

    for name, run in LOOPS.items():
        run(partial(main, name))


def test_threads_that_share_a_client_each_get_their_own_answers(shared, model):
    """As in a web server with one client for all threads."""

    def work(name):
        for number in range(50):
            client.set(name, number, model=model)
            assert client.get(name, model=model) == number
            client.set_many({f"{name}/{number}": number}, model=model)
            assert client.items(f"{name}/{number}", model=model) == [(f"{name}/{number}", number)]

    with shared.client() as client, ThreadPoolExecutor(8) as pool:
        list(pool.map(work, "abcdefgh"))


# Programs that connect and then fork, as servers do that load all before they start workers.
BLOCKING = """
import os, sys
from scuttled.client import Client

socket, model = sys.argv[1:]
client = Client.connect([socket])
client.set_many({f"k{n}": n for n in range(50)}, model=model)
keys = client.stream("list", model=model, pattern="", values=False)
changes = client.watch("seen", model=model)
child = os.fork()
found = [client.get(f"k{n}", model=model) for n in range(50)] * 3
assert found == [*range(50)] * 3, found
try:
    said = "listed" if sum(map(len, keys)) == 50 else "lost some"
except Exception as error:
    said = error
if child:
    client.set("seen", "by both", model=model)
assert next(changes).value == "by both"
"""
IN_A_LOOP = """
import asyncio, os, sys
from scuttled.aio import Client

socket, model = sys.argv[1:]
client = Client([socket])

async def work(who):
    for n in range(50):
        await client.set(who, n, model=model)
        assert await client.get(who, model=model) == n

asyncio.run(work("before"))
child = os.fork()
asyncio.run(work("parent" if child else "child"))
said = "done"
"""
END = """
os.write(1, f"{said}\\n".encode())  # at once: both processes write there
if child:
    assert os.waitpid(child, 0)[1] == 0
else:
    os._exit(0)
"""


def test_after_a_fork_parent_and_child_get_their_own_answers(shared, model):
    lost = "the request was sent before fork(); its reply goes to the parent"
    for program, said in ((BLOCKING, {"listed", lost}), (IN_A_LOOP, {"done"})):
        code, out, err = run_program(sys.executable, "-c", program + END, shared.socket, model)
        assert (code, set(out.splitlines())) == (0, said), err
    assert {"before", "child", "parent"} <= shared.state(model).keys()


MIRROR = """
import os, sys
from scuttled.client import Client

socket, model = sys.argv[1:]
client = Client.connect([socket])
flags = client.mirror("flags/", model=model)
child = os.fork()
client.set("flags/parent" if child else "flags/child", True, model=model)
while not (flags.is_current and flags == {"parent": True, "child": True}):
    os.sched_yield()
flags.close()
said = "done"
"""


def test_a_mirror_continues_in_parent_and_child(shared, model):
    code, out, err = run_program(sys.executable, "-c", MIRROR + END, shared.socket, model)
    assert (code, out) == (0, "done\ndone\n"), err
