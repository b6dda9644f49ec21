"""Commands in a shell: examples with pipes, completion in bash, and pages in a pager."""

import subprocess

from support.commands import clean_environ, run_on_terminal, run_scuttled
from support.examples import examples
from support.programs import run_program
from support.waiting import until

# Commands to run before the examples.
BEFORE = {
    "cert issue": ["scuttled cert ca"],
    "cert show": ["scuttled cert ca", "scuttled cert issue web1"],
    "cert check": ["scuttled cert ca", "scuttled cert issue web1", "scuttled cert issue db1"],
}
WHOLE = ("cert", "cert ca", *BEFORE, "install", "render", "completion")
PIPED = (*("set", "ls", "emit", "export", "import", "invite", "config check"), *("batch", "help"))


def test_the_examples_that_need_a_shell_work(shared, tmp_path):
    found = examples()
    for command in (*WHOLE, *PIPED):
        lines = [line for line in found[command] if not line.startswith("scuttled serve")]
        if command in PIPED:
            lines = [line for line in lines if "|" in line or ">" in line]
        assert lines
        script = "\n".join(["set -eo pipefail", *BEFORE.get(command, ()), *lines])
        home = tmp_path / command
        home.mkdir()
        environ = {**shared.env, "HOME": str(home)}
        code, _, err = run_program("bash", "-c", script, env=environ, cwd=home, errors="replace")
        assert (code, "Traceback" in err) == (0, False), (script, err)


# Asks as bash does when Tab is pressed at the end of each line.
TAB = r"""
eval "$(scuttled completion bash)"
for line; do
    COMP_LINE=$line COMP_POINT=${#line}
    read -r -a COMP_WORDS <<< "${line//:/ : }"
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    _scuttled_completion scuttled
    printf '%s|' "${COMPREPLY[@]}"
    echo
done
"""


def test_bash_quotes_what_it_completes(shared):
    shared.set_many(dict.fromkeys(("apple tree", "apple*red", "a:b:c"), "v"), model="fruit")
    expected = {
        "scuttled sta": "status|",
        "scuttled get -m fruit app": r"apple\ tree|apple\*red|",
        "scuttled ls -m fruit apple*": r"apple\\\*red|",
        r"scuttled ls -m fruit 'apple\*": r"apple\*red|",
        "scuttled get -m fruit a:b:": "c|",
    }

    def complete():
        _, out, err = run_program("bash", "--norc", "-c", TAB, "bash", *expected, env=shared.env)
        assert err == ""
        return dict(zip(expected, out.splitlines(), strict=True))

    assert until(lambda: complete() == expected, lambda: str(complete()))


def test_bash_adds_no_space_after_a_folder(shared):
    """After a space, the next characters would be another word."""
    shared.set_many({f"svc/{n}": f"found-{n}" for n in range(40)}, model="many")
    typed = b'eval "$(scuttled completion bash)"\n'
    typed += b"scuttled get -m many s\t7\nscuttled get -m many svc/3\t9\nexit\n"
    environ = {**shared.env, "TERM": "dumb"}

    def bash(**how):
        return subprocess.Popen(["bash", "--norc", "--noprofile", "-i"], **how)

    def screen():
        return run_on_terminal(env=environ, typed=typed, begin=bash)[1]

    until(lambda: {"found-7", "found-39"} <= set(screen().split()), "both values")


def test_help_on_a_terminal_goes_through_the_pager(tmp_path):
    """The pager gets the same text as a pipe. It is no error to leave it early."""
    paged = tmp_path / "paged"
    environ = clean_environ(tmp_path, TERM="xterm", PAGER=f"tee {paged}")
    assert run_on_terminal("help", "protocol", env=environ) == (0, paged.read_text())
    run_on_terminal("help", "get", env=environ)
    piped = run_scuttled("help", "get", env=environ).stdout
    assert paged.read_bytes().split() == piped.split(), "only the width differs"
    environ["PAGER"] = "head -n 1"
    code, screen = run_on_terminal("help", "operations", env=environ)
    assert (code, len(screen.splitlines())) == (0, 1)
