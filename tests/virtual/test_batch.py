"""`scuttled batch`: lines in, answers out, over one connection."""

import json


def run(daemon, lines, *options):
    return daemon.run(*options, "batch", stdin=lines.encode())


def answers(daemon, lines, *options):
    return [json.loads(line) for line in run(daemon, lines, "-j", *options)[1].splitlines()]


def test_each_line_answers_as_the_command_alone_would(daemon):
    daemon.cli("set", "k", "v")
    lines = ["get k", "ls", "get -l k", "ls --count", "get -j k"]
    alone = [daemon.text(*line.split()) for line in lines]
    assert run(daemon, "\n".join(lines)) == (0, "".join([alone[0], "\n", *alone[1:]]), "")
    assert daemon.text("get", "k") == "v", "and a get alone adds no newline"


def test_the_exit_code_is_the_worst_of_all_and_errors_name_their_line(daemon):
    assert run(daemon, "# nothing\n\nget nope\nfrob\nset k v\n") == (
        *(2, ""),
        "scuttled: line 3: no key 'nope' in model default\n"
        "scuttled: line 4: no command 'frob'\n"
        "hint: scuttled --help\n",
    )
    said = daemon.fails(1, "batch", "--stop", stdin=b"set a 1\nget nope\nset b 2\n")
    assert said.endswith("scuttled: stopped at line 2, which exited with 1\n")
    assert daemon.text("ls") == "a\nk\n"


def test_json_output_has_one_object_for_each_command(daemon):
    daemon.cli("set", "bytes", "-", stdin=b"\xff\n")
    daemon.cli("set", "text", "two\nlines")
    found = answers(daemon, "ls\n# none\n\nget nope\nget bytes\nget text\n'")
    assert [(row["v"], row["line"], row["exit"]) for row in found] == [
        *((1, 1, 0), (1, 4, 1), (1, 5, 0), (1, 6, 0), (1, 7, 2))
    ]
    assert [row["key"] for row in found[0]["output"]] == ["bytes", "text"]
    words = "no key 'nope' in model default"
    assert found[1]["error"] == {"code": 1, "message": words, "hint": ""}
    assert (found[1]["output"], "error" in found[2]) == ([], False)
    assert found[2]["output"][0]["value_b64"] == "/wo="
    assert found[3]["output"][0]["value"] == "two\nlines"
    shown, version = answers(daemon, "get --help\n--version\n")
    assert (shown["exit"], shown["output"]) == (0, []), "what is no JSON is a value"
    assert shown["value"].startswith("Usage: scuttled get")
    assert version["value"].startswith("scuttled ")


def test_options_before_batch_apply_to_all_lines_and_others_to_their_line(daemon):
    assert run(daemon, "set a v\n-m other set b v\nset c v\n", "-m", "tags")[0] == 0
    assert daemon.text("-m", "tags", "ls") == "a\nc\n"
    assert daemon.text("-m", "other", "ls") == "b\n"
    daemon.pause()
    waits = answers(daemon, "get k\nget k --timeout 1s\nget k\n", "--timeout", "9s")
    assert [row["error"]["message"][-5:] for row in waits] == ["n 9 s", "n 1 s", "n 9 s"]


def test_endless_commands_and_readers_of_standard_input_are_rejected(daemon):
    for line in (
        *("serve", "watch -n 1", "on", "batch", "demo", "simulate", "-m tags watch"),
        *("logs --follow", "logs -f", "logs -fn5", "logs --set-level debug -f"),
    ):
        name = line.removeprefix("-m tags ").split(" ")[0]
        code, out, err = run(daemon, line)
        assert (line, code, out) == (line, 2, "")
        assert err.startswith(f"scuttled: line 1: {name}"), err
        assert " cannot be used in a batch: " in err
    for line in ("set k -", "emit e -", "import -", "set k --file -"):
        code, out, err = run(daemon, f"{line}\nset next v\n")
        assert (line, code, out) == (line, 2, "")
        assert "reads its commands from standard input" in err
    code, _, err = run(daemon, "del --prefix a/\nmodel drop tags\n")
    assert (code, err.count("--yes")) == (2, 2), "there is no terminal to ask"
    assert daemon.text("ls") == "next\n"
