"""Both kinds of clients with one daemon, in threads, in event loops, and over forks.

How they outlive a daemon is tested in unit/client and unit/test_aio.py.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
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
                (change,) = await other.history("v/", model=model)
                assert (change.op, change.key, change.old_value) == ("del", "v/none", None)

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


# `fork` is that of Python, or one in C that runs none of its hooks, as uWSGI has. The child of
# `detached` is a grandchild that has closed all descriptors, as a daemon does.
FORKS = """
import ctypes, os, sys
from scuttled.client import Client

socket, model, how = sys.argv[1:]
sys.setswitchinterval(1000)  # a fork in C must not copy another thread's request for the GIL
client = Client.connect([socket])

def fork():
    child = ctypes.PyDLL(None).fork() if how == "c" else os.fork()
    if how == "detached" and not child:
        if grandchild := os.fork():
            os._exit(os.waitpid(grandchild, 0)[1] != 0)
        os.closerange(3, 100)
    return child

def threads():
    return len(os.listdir("/proc/self/task"))
"""
forks = pytest.mark.parametrize("how", ["python", "c", "detached"])

FIRST_READS = """
import scuttled.client.mirror_thread as module
module.FIRST_READ_S = 60
if "without a page" in model:
    module._page_cleared_by_fork = lambda: None
model = model.split()[0]
client.set("flags/k", 0, model=model)
flags = client.mirror("flags/", model=model)
reads = [
    lambda: flags["k"] == number,
    lambda: flags.get("k") == number,
    lambda: f"new{number}" in flags,
    lambda: len(flags) == number + 1,
    lambda: dict(flags.items())["k"] == number,
    lambda: flags.is_current and threads() == 2,
]
for number, read in enumerate(reads, 1):
    if not (child := fork()):
        client.set_many({"flags/k": number, f"flags/new{number}": 1}, model=model)
        assert threads() == 1
        assert read(), number
        assert client.get("flags/k", model=model) == number
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""


@forks
@pytest.mark.parametrize("kernel", ["", " without a page"])
def test_the_first_read_in_a_child_starts_the_mirror_and_has_present_keys(
    shared, model, how, kernel
):
    program = FORKS + FIRST_READS
    code, _, err = run_program(sys.executable, "-c", program, shared.socket, model + kernel, how)
    assert (code, err) == (0, "")


UNREAD_ANSWER = """
import select
client.set("k", "for the parent", model=model)
answer = client.begin("get", model=model, key="k")
select.select([client], [], [])
if not (child := fork()):
    is_usable = client._connection.is_usable()
    client.close()
    os._exit(is_usable)
assert os.waitpid(child, 0)[1] == 0
assert answer()["value"] == b"for the parent"
"""


@forks
def test_a_child_neither_reads_nor_ends_the_connection_of_its_parent(shared, model, how):
    program = FORKS + UNREAD_ANSWER
    code, _, err = run_program(sys.executable, "-c", program, shared.socket, model, how)
    assert (code, err) == (0, "")


HELD_LOCK = """
import threading
request = {"wait_s": None, "model": model, "key": "k"}
thread = threading.Thread(target=lambda: client.request("wait", **request))
thread.start()
while not client._connection._is_awaited:
    os.sched_yield()
if not (child := fork()):
    client.set("k", 1, model=model)
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
thread.join()
"""


@forks
def test_a_child_does_not_need_the_lock_that_another_thread_held(shared, model, how):
    code, _, err = run_program(sys.executable, "-c", FORKS + HELD_LOCK, shared.socket, model, how)
    assert (code, err) == (0, "")


FORK_IN_A_TASK = """
import asyncio
from scuttled import aio

async def main():
    async with aio.Client([socket]).watch(model=model) as changes:
        change = asyncio.ensure_future(anext(changes))
        await asyncio.sleep(0)
        if not (child := fork()):
            return  # the end of the event loop cancels the child's copy of the task
        assert os.waitpid(child, 0)[1] == 0
        client.set("k", 1, model=model)
        print((await change).key)

asyncio.run(main())
"""


def test_a_child_that_leaves_the_event_loop_does_not_stop_the_watch_of_its_parent(shared, model):
    program = FORKS + FORK_IN_A_TASK
    _, out, err = run_program(sys.executable, "-c", program, shared.socket, model, "python")
    assert out == "k\n", err


ORPHAN = """
gone, alive = os.pipe()
registration = client.register(model, 1, drain=0)
registration.open()
while not client.services(model, all=True):  # the list may lag by a second
    os.sched_yield()
if fork():
    os._exit(0)
os.close(alive)
os.read(gone, 1)
while client.services(model, all=True):
    os.sched_yield()
with client.register(model, 1, drain=0):
    print("registered again")
"""


@pytest.mark.parametrize("how", ["python", "c"])
def test_an_instance_ends_with_its_process_though_a_child_has_the_connection(shared, how):
    _, out, err = run_program(sys.executable, "-c", FORKS + ORPHAN, shared.socket, how, how)
    assert out == "registered again\n", err


HANDED_OVER = """
gone, alive = os.pipe()
client.request("register", name=model, port=1)
connection = client._connection
if fork():
    os._exit(0)
os.close(alive)
os.read(gone, 1)
connection._process = os.getpid()  # as a program that speaks the protocol itself
print(client.request("deregister", name=model, port=1))
"""


def test_without_with_process_a_child_can_take_over_the_connection(shared):
    program = FORKS + HANDED_OVER
    _, out, err = run_program(sys.executable, "-c", program, shared.socket, "kept", "python")
    assert out == "{'removed': True}\n", err
