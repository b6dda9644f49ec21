"""No command takes the state of a lost or joining node for that of its cluster without a word."""

import os
import shlex
import shutil
import signal

import pytest
from support.waiting import until

from scuttled.cli import declaration

TEMPLATE = 'deny{% for _, address in items("banned/") %} {{ address }}{% endfor %};'

# The forms of each command that print a result from the state. They do not wait.
READERS = {
    "get": ["", "banned/a --default none"],
    "ls": ["", "-l banned/", "--count", "--depth 1", "-j"],
    "watch": ["--snapshot -n 1"],
    "on": ["--all -n 1"],
    "history": [""],
    "undo": ["banned/own --dry-run"],
    "del": ["--prefix banned/ --dry-run"],
    "call": ["size"],
    "model ls": [""],
    "model info": [""],
    "members": [""],
    "verify": [""],
    "render": ["{template} -", "{template} {out} --dry-run"],
    "export": ["", "--all-models", "--tsv", "{out}"],
    "import": ["--tsv {keys} --dry-run"],
}
# These fail instead, at once or after a wait.
REFUSING = {
    "services": ["", "web"],
    "run": ["deploy --show", "deploy --dry-run"],
    "wait": ["--synced --timeout 1s"],
}
# The daemon holds those writes that depend on its state: see test_catch_up.
WRITERS = {"set", "emit", "register", "model create", "model drop", "batch"}
# These are about one daemon or machine, or show the standing themselves.
OTHERS = """
    status top help invite join forget expel part peers ping restamp serve leave doctor logs reload
    config cert install bench demo simulate completion version
"""


def test_every_command_is_in_a_table():
    for name in declaration.COMMANDS:
        declaration.find(name)
    names = {name for name, each in declaration.DECLARED.items() if name and not each.is_group}
    names = {name for name in names if name.split()[0] not in OTHERS.split()}
    assert names == {*READERS, *REFUSING, *WRITERS}


@pytest.fixture
def files(tmp_path):
    paths = {name: tmp_path / f"{name}.txt" for name in ("template", "out", "keys")}
    paths["template"].write_text(TEMPLATE)
    paths["keys"].write_text("banned/b\t2\n")
    return paths


def lose_database(daemon):
    for path in [*daemon.data.glob("scuttled.db*"), *daemon.data.glob("journal.*")]:
        path.unlink()


def lose_disk(daemon):
    shutil.rmtree(daemon.data)


def member(fleet):
    """Return a node with the key of its peer, and a function that makes it blank and cut off."""
    a = fleet.daemon("a")
    a.cli("set", "banned/a", "1")
    b = fleet.daemon("b", peers=["a"])
    fleet.wait_for_members(a, b)
    b.wait("--synced")

    def cut_off(lose):
        b.stop()
        a.stop()
        lose(b)
        standing = "lost" if lose is lose_database else "joining"
        assert b.start().ask("status")["standing"] == standing

    return b, cut_off


def forms(table, files):
    for name, texts in table.items():
        for text in texts:
            yield shlex.split(f"{name} {text}".format(**files))


def write_own_keys(daemon):
    for value in "89":
        daemon.cli("set", "banned/own", value)
    daemon.cli("emit", "started")


LOSSES = pytest.mark.parametrize("lose", [lose_database, lose_disk])


@LOSSES
def test_a_reader_warns_at_once(fleet, files, lose):
    b, cut_off = member(fleet)
    cut_off(lose)
    write_own_keys(b)
    for words in forms(READERS, files):
        began_s = fleet.time.now_s()
        code, _, said = b.run(*words)
        assert (code, said.count("has not caught up")) == (0, 1), (words, said)
        assert fleet.time.now_s() - began_s < 1, words


@LOSSES
def test_the_other_readers_fail(fleet, files, lose):
    b, cut_off = member(fleet)
    cut_off(lose)
    for words in forms(REFUSING, files):
        assert b.run(*words)[0] in (1, 69, 75), words


def test_a_reader_does_not_warn_on_a_node_with_the_state(fleet, files):
    b, _ = member(fleet)
    write_own_keys(b)
    fleet.daemons["a"].stop()
    assert b.restart().ask("status")["standing"] == "behind"
    for words in forms(READERS, files):
        assert "has not caught up" not in b.cli(*words).stderr.decode(), words


def test_services_warns_if_it_lists_only_the_instances_of_a_joining_node(fleet):
    a = fleet.daemon("a", peers=["b"])
    with a.client() as client:
        client.request("register", name="web", port=80, passed=True)
        until(lambda: a.run("services")[0] == 0, "an answer")
        assert "has not caught up" in a.run("services")[2]


def test_render_once_to_standard_output_fails_on_a_lost_node(fleet, files):
    b, cut_off = member(fleet)
    cut_off(lose_database)
    assert b.run("render", str(files["template"]), "-", "--once")[:2] == (75, "")


# --- files ---

REPLACING = pytest.mark.parametrize(
    "form",
    [
        "render {template} {out} --once",
        "export {out}",
        "export --all-models {out}",
        "export --tsv {out}",
    ],
)


@pytest.fixture
def with_attributes(tmp_path):
    try:
        os.setxattr(tmp_path, "user.test", b"")
    except OSError:
        pytest.skip("the file system has no extended attributes")


def copy_without_attributes(path):
    content = path.read_bytes()
    path.unlink()
    path.write_bytes(content)


@LOSSES
@REPLACING
def test_a_good_file_stays_on_an_empty_node(fleet, files, lose, form):
    b, cut_off = member(fleet)
    words, out = form.format(**files).split(), files["out"]
    b.cli(*words)
    copy_without_attributes(out)
    good = out.read_bytes()
    cut_off(lose)
    assert "was not changed" in b.fails(75, *words)
    assert out.read_bytes() == good


@LOSSES
@REPLACING
@pytest.mark.usefixtures("with_attributes")
def test_a_good_file_stays_although_the_node_has_new_keys(fleet, files, lose, form):
    b, cut_off = member(fleet)
    words, out = form.format(**files).split(), files["out"]
    b.cli(*words)
    good = out.read_bytes()
    cut_off(lose)
    write_own_keys(b)
    b.fails(75, *words)
    assert out.read_bytes() == good
    fleet.daemons["a"].start()
    b.wait("--synced")
    b.cli(*words)
    assert b"1" in out.read_bytes() != good


@REPLACING
@pytest.mark.parametrize("peers", [[], ["b"]])
@pytest.mark.parametrize("has_attributes", [True, False])
def test_a_first_node_replaces_its_own_files(fleet, files, form, peers, has_attributes):
    a = fleet.daemon("a", peers=peers)
    words, out = form.format(**files).split(), files["out"]
    for change in ("ls", "ls", "set banned/a one", "set banned/a two", "del banned/a"):
        a.cli(*change.split())
        a.cli(*words)
        assert ("two" in out.read_text()) == change.endswith("two")
        if not has_attributes:
            copy_without_attributes(out)


@pytest.mark.parametrize("lose", [lose_database, lose_disk])
def test_the_backup_of_a_single_machine_stays_when_that_has_lost_its_data(fleet, files, lose):
    a, out = fleet.daemon("a"), files["out"]
    a.cli("set", "precious", "1")
    a.cli("export", str(out))
    a.stop()
    lose(a)
    assert "never had" in a.start().fails(75, "export", str(out))
    assert "precious" in out.read_text()


@REPLACING
@pytest.mark.usefixtures("with_attributes")
def test_a_good_file_stays_on_a_single_machine_with_a_new_disk(fleet, files, form):
    a, words = fleet.daemon("a"), form.format(**files).split()
    a.cli("set", "banned/a", "intruder")
    a.cli(*words)
    a.stop()
    lose_disk(a)
    assert "never had" in a.start().fails(75, *words)
    assert "intruder" in files["out"].read_text()


def test_a_single_node_without_a_disk_renders_again_after_a_restart(fleet, files):
    a = fleet.daemon("a", args=["--memory"])
    words = ["render", str(files["template"]), str(files["out"]), "--once"]
    a.cli("set", "banned/a", "1")
    a.cli(*words)
    a.restart().cli(*words)
    assert files["out"].read_text() == "deny;"


@pytest.fixture(params=["export", "export --all-models"])
def replaced(request, fleet, files):
    """A single machine with a new disk, and the command that has made its backup."""
    a, words = fleet.daemon("a"), [*request.param.split(), str(files["out"])]
    for key in ("beat", "precious/1", "precious/2"):
        a.cli("set", key, "1")
    a.cli(*words)
    a.stop()
    lose_disk(a)
    return a.start(), words


def test_a_backup_stays_although_a_program_has_written_its_key_again(replaced, files):
    a, words = replaced
    a.cli("set", "beat", "2")
    assert "never had" in a.fails(75, *words)
    assert "precious" in files["out"].read_text()


def test_a_machine_that_was_restored_from_a_backup_replaces_it(replaced, files):
    a, words = replaced
    a.cli("import", "--yes", str(files["out"]))
    a.cli("del", "precious/1", "precious/2")
    a.cli(*words)
    assert "precious" not in files["out"].read_text()


def test_a_new_render_keeps_a_good_file_until_the_state_is_back(fleet, files):
    b, cut_off = member(fleet)
    out = files["out"]
    out.write_text("deny 0;")
    cut_off(lose_disk)
    b.cli("set", "unrelated", "v")
    with b.tail("render", str(files["template"]), str(out)) as tail:
        fleet.time.sleep(60)
        assert out.read_text() == "deny 0;"
        assert "never had" in tail.said()
        fleet.daemons["a"].start()
        until(lambda: out.read_text() == "deny 1;", "the file to follow")
        tail.end(signal.SIGTERM)


def test_a_render_that_keeps_a_file_goes_on_when_that_is_moved_away(fleet, files):
    a, out = fleet.daemon("a", peers=["b"]), files["out"]
    out.write_text("deny 0;")
    with a.tail("render", str(files["template"]), str(out)):
        fleet.time.sleep(60)
        out.unlink()
        until(lambda: out.exists() and out.read_text() == "deny;", "a new file")
