"""`import` reads YAML, TOML, INI and .properties, and reports each value that is in doubt."""

import gzip
import io
import json
import sys

import javaproperties
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from scuttled.errors import DataError, Unavailable
from scuttled.tools.backup.formats.detect import ImportFile


def read(content, extension, **options):
    """Return the values, with JSON as bytes and text as str, and the notes."""
    data = content.encode() if isinstance(content, str) else content
    file = ImportFile(io.BytesIO(data), f"a.{extension}", **options)
    found = {key: value if kind == "json" else value.decode() for key, kind, value, _ in file}
    return found, "\n".join(file.source.notes)


SAMPLES = {
    "yaml": "# ü\ndb:\n  host: Zürich\n  motd: |-\n    a\n    b\n",
    "toml": '# ü\n[db]\nhost = "Zürich"\nmotd = """a\nb"""\n',
    "ini": "; ü\n[db]\nhost = Zürich\nmotd: a\n  b\n",
    "properties": "! ü\ndb/host = Zürich\ndb/motd a\\n\\\n  b\n",
}


@pytest.mark.parametrize("format", SAMPLES)
def test_a_file_has_the_same_values_however_it_is_saved(format):
    text, expected = SAMPLES[format], {"db/host": "Zürich", "db/motd": "a\nb"}
    dos = text.replace("\n", "\r\n")
    for data in (text, dos.encode("utf-8-sig"), dos.encode("utf-16"), text.encode("latin-1")):
        assert read(data, format, flatten=True)[0] == expected
    assert read(gzip.compress(text.encode()), f"{format}.gz", flatten=True)[0] == expected
    assert read(text, "txt", format=format, flatten=True)[0] == expected


@pytest.mark.parametrize(
    ("extension", "text", "expected"),
    [
        ("yml", "a: 80\nb: -1.5\nc: False\nd:\n", dict(a=b"80", b=b"-1.5", c=b"false", d=b"null")),
        ("yaml", "a: 'no'\nb: !!str 1\nc: 1.2.3\n", dict(a="no", b="1", c="1.2.3")),
        ("yaml", "on: x\n010: {no: [1]}\n", {"on": "x", "010": b'{"no":[1]}'}),
        (
            "yaml",
            "a: &x {p: 1}\nb: {p: 2, <<: [*x, {q: 3}]}",
            dict(a=b'{"p":1}', b=b'{"p":2,"q":3}'),
        ),
        ("yaml", "---\n'<<': x\n---\n", {"<<": "x"}),
        ("yaml", "# nothing\n", {}),
        ("toml", "a = false\nb = +1_0.50\nc = '\\n'\n", dict(a=b"false", b=b"10.50", c="\\n")),
        ("ini", "Top=1\n[ Db ] ; c\nHost=5%(x)s\n", {"Top": "1", "Db": b'{"Host":"5%(x)s"}'}),
        ("ini", "a = 1\n", {"a": "1"}),
        ("ini", "[a]\nb:1:2\nc=x: y\n", {"a": b'{"b":"1:2","c":"x: y"}'}),
        ("properties", "a = b c=d\nb=C\\:\\\\temp\n", dict(a="b c=d", b="C:\\temp")),
        ("toml.env", "a=1\n", {"a": "1"}),
        ("properties", "a=x\\:y \\#5\nb:\\u00fc\nc\n", dict(a="x:y #5", b="ü", c="")),
    ],
)
def test_clear_values_are_read_without_a_note(extension, text, expected):
    assert read(text, extension) == (expected, "")


@pytest.mark.parametrize(
    "text", ["no", "On", "1.10", "010", "0x1f", "1:30", ".inf", "2024-03-01", "1e-4", "089", "0o17"]
)
def test_yaml_that_a_type_would_change_stays_text_with_a_note(text):
    found, notes = read(f"a: 1\nb: {text}\n", "yaml")
    assert found["b"] == text
    assert notes.startswith("line 2: stored as text")


@pytest.mark.parametrize(
    ("extension", "text", "expected", "note"),
    [
        ("toml", "a = [2024-03-01]", {"a": b'["2024-03-01"]'}, "JSON has no dates"),
        ("toml", "a = -inf\nb = nan", {"a": "-inf", "b": "nan"}, "no such number"),
        ("ini", "[DEFAULT]\na=1\n[b]\n", {"DEFAULT": b'{"a":"1"}', "b": b"{}"}, "not copied"),
        ("ini", "[a]\nb=1 ; c\n", {"a": b'{"b":"1 ; c"}'}, "line 2: a comment after a value"),
        ("ini", "[a]\nb='1'\n", {"a": b"""{"b":"'1'"}"""}, "line 2: the quotes"),
        ("ini", "[a]\nb=1\n c=2\n", {"a": b'{"b":"1\\nc=2"}'}, "indented lines continue"),
        ("ini", 'a="1"\n', {"a": "1"}, "--format ini reads other"),
        ("properties", "a=1\nb=C:\\dir\n", {"a": "1", "b": "C:dir"}, "line 2: a backslash"),
        ("ini", "[a]\nb:c=1\nb:d=2\n", {"a": b'{"b:c":"1","b:d":"2"}'}, "name ends at ="),
        ("ini", "[a]\nb: c=1\n", {"a": b'{"b":"c=1"}'}, "name ends at :"),
        ("ini", "[a]\nb=\\\r\nc=2\n", {"a": b'{"b":"\\\\","c":"2"}'}, "does not continue"),
        ("toml.example", "a = false\n", {"a": "false"}, "--format toml"),
        ("txt", "hosts: a,b\n", {"hosts: a": "b"}, "--format yaml"),
        ("properties", "a=x\\:y #5\n", {"a": "x:y #5"}, "a comment after a value"),
        ("properties", "export A=1\n", {"export": "A=1"}, "ends at the first space"),
        ("properties", "[db]\n", {"[db]": ""}, "no sections"),
        ("properties", "a=C:\\temp\n", {"a": "C:\temp"}, "in a path is an escape"),
        ("properties", "a=x\\.y\n", {"a": "x.y"}, "a backslash is dropped"),
        ("properties", 'a="1"\n', {"a": '"1"'}, "the quotes"),
        ("properties", "a=1 \n", {"a": "1 "}, "the space around"),
        ("properties", "a\xa0=1\n", {"a\xa0": "1"}, "the space around"),
        ("yaml", "a:\n\xa0b: x\n", {"a": b"null", "\xa0b": "x"}, "line 2: the space around"),
    ],
)
def test_a_value_in_doubt_is_read_with_a_note(extension, text, expected, note):
    found, notes = read(text, extension)
    assert found == expected
    assert note in notes


LAUGHS = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))
WRONG = [
    ("yaml", "a: 1\nb:\n  c: 1\n  c: 2\n", "line 4: duplicate YAML key 'c'"),
    ("yaml", "a: 1\n---\nb: 2\n", "line 2: a second YAML document"),
    ("yaml", "a: !vault x\n", "unsupported YAML tag '!vault'"),
    ("yaml", "a: !!python/object:os.system {}\n", "unsupported YAML tag"),
    ("yaml", "a=1\n", "expected a YAML mapping"),
    ("yaml", "[1]: x\n", "key that is not text"),
    ("yaml", "<<: 1\n", "expected YAML mappings after <<"),
    ("yaml", "a:\n\tb: 1\n", "line 2: invalid YAML"),
    ("yaml", "a: ü\nb: \x1b\n", "line 2: invalid YAML"),
    ("yaml", "a: &x [*x]\n", "alias without a complete anchor"),
    ("yaml", LAUGHS, "aliases repeat more than"),
    ("yaml", "a: " + "[" * 101 + "]" * 101, "at most 100 levels"),
    ("yaml", "#" * (9 << 20), "the file is longer than the limit"),
    ("toml", "a = 1\na = 2\n", "invalid TOML: Cannot overwrite a value (at line 2"),
    ("toml", "a = " + "[" * 100_000, "at most 100 levels"),
    ("toml", "a." * 100_000 + "a = 1", "at most 100 levels"),
    ("toml", "a = 0x" + "f" * 5000, "invalid TOML"),
    ("ini", "[a]\nb=1\nb=2\n", "line 3: duplicate INI key"),
    ("ini", "[a]\n[a]\n", "line 2: duplicate INI section"),
    ("ini", "[a]\nb\n", "line 2: invalid INI"),
    ("ini", "a=1\n[a]\n", "has the name of a key"),
    ("properties", "a=1\nb=C:\\users\n", "line 2: invalid \\u escape"),
    ("properties", "a=" + "x\\\n" * 100_000, "more than 1,000 lines"),
    ("xml", '<a b="1"/>\n', "unsupported format .xml"),
    ("tfvars", "beta = false\n", "unsupported format .tfvars"),
    ("conf", "[db]\nhost = db1\n", "--format ini or toml"),
    ("cfg", "; c\n[db]\nhost = db1\n", "--format ini or toml"),
    ("conf", "a = 1\n[db]\nhost = db1\n", "--format ini or toml"),
    ("txt", "db:\n  hosts: [a, b]\n", "--format yaml"),
    ("yaml", "ü:\r\n\tb: 1\r\n", "not tabs"),
    ("toml", "a = 1\nb =\xa02\n", "'b =\\xa02'"),
    ("ini", "[program:web\na=1\n", "line 1: invalid INI"),
    ("txt", "a: 1\n", "such as yaml"),
]


@pytest.mark.parametrize(("extension", "text", "cause"), WRONG, ids=range(len(WRONG)))
def test_the_error_names_the_cause(extension, text, cause):
    with pytest.raises(DataError) as caught:
        read(text, extension)
    assert cause in caught.value.message


texts = st.text("ab1.0 \t\n\\\"':=#!-&*~ü") | st.sampled_from(["no", "true", "null", "1e3"])
states = st.dictionaries(texts.filter(bool), texts, min_size=1, max_size=4)


@given(states)
def test_properties_give_back_every_key_and_value(state):
    assert read(javaproperties.dumps(state), "properties")[0] == state


@given(states)
def test_yaml_gives_back_every_key_and_text(state):
    assert read(yaml.safe_dump(state), "yaml")[0] == state


def test_without_the_extra_only_plain_properties_are_read(monkeypatch):
    monkeypatch.setitem(sys.modules, "yaml", None)
    monkeypatch.setitem(sys.modules, "javaproperties", None)
    assert read("# c\r\na.b = x y\r\nc=\r\n", "properties")[0] == {"a.b": "x y", "c": ""}
    for text, extension in (("a=x\\:y", "properties"), ("a=b #5", "properties"), ("a: 1", "yml")):
        with pytest.raises(Unavailable, match="needs the extra 'formats'"):
            read(text, extension)


def test_flatten_makes_a_key_of_each_path():
    text = json.dumps({"a": {"b": {"c": 1}, "d": [{"e": 2}], "f": {}}, "g": "x"})
    expected = {"a/b/c": b"1", "a/d": b'[{"e":2}]', "a/f": b"{}", "g": "x"}
    assert read(text, "json", flatten=True) == (expected, "")


@pytest.mark.parametrize("text", ['{"a/b":1,"a":{"b":2}}', '{"a":{"b":1,"b":2}}'])
def test_flatten_rejects_two_values_for_one_key(text):
    with pytest.raises(DataError, match="gives 'a/b' two values"):
        read(text, "json", flatten=True)


def test_flatten_is_not_ignored_in_silence():
    assert "--flatten has no effect" in read('{"key":"a","value":{"b":1}}', "json", flatten=True)[1]
