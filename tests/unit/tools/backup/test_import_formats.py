"""`import` chooses a format by its rule, reads it exactly, and reports what it skips."""

import base64
import csv
import gzip
import io
import json

import pytest
from dotenv.parser import parse_stream
from hypothesis import example, given, settings
from hypothesis import strategies as st

from scuttled.api.rows import KeyRow
from scuttled.errors import DataError
from scuttled.tools.backup.export import ExportLines
from scuttled.tools.backup.formats import json as import_json
from scuttled.tools.backup.formats import source as import_source
from scuttled.tools.backup.formats import text as import_text
from scuttled.tools.backup.formats.detect import ImportFile
from scuttled.util.json_depth import DEPTH_MAX
from scuttled.util.strict_json import dump_exactly, read_exactly


def opened(content, name="-", **options):
    data = content.encode() if isinstance(content, str) else content
    return ImportFile(io.BytesIO(data), name, **options)


def values(content, name="-", **options):
    entries = opened(content, name, **options)
    return {entry.key: entry.value.decode(errors="surrogateescape") for entry in entries}


def messages(content, name="-", **options):
    file = opened(content, name, **options)
    list(file)
    return "\n".join([file.read_as, *file.source.notes])


def refusal(content, name="-", **options):
    with pytest.raises(DataError) as caught:
        values(content, name, **options)
    return caught.value.message


def exported_tsv(state):
    rows = [KeyRow(key, "text", state[key].encode(), "1.n.1", "", 0) for key in sorted(state)]
    return b"".join(ExportLines({}, rows, tsv=True)).decode()


# -- the rule

AS_CSV, AS_ENV = {"env=prod": "1"}, {"env": "prod,1"}


@pytest.mark.parametrize(
    ("name", "format", "expected"),
    [
        ("a.csv", "", AS_CSV),
        ("A.CSV.gz", "", AS_CSV),
        ("a.env", "", AS_ENV),
        ("app/.env", "", AS_ENV),
        (".env.local", "", AS_ENV),
        ("a.csv", "env", AS_ENV),
        ("-", "csv", AS_CSV),
    ],
)
def test_the_option_decides_and_else_the_extension(name, format, expected):
    assert values("env=prod,1\n", name, format=format) == expected


@pytest.mark.parametrize("name", ["-", "a.txt", "a.csv/env"])
def test_content_that_fits_two_formats_is_read_as_in_0_2_0_with_a_note(name):
    assert values("env=prod,1\n", name) == AS_ENV
    assert "--format csv reads other keys" in messages("env=prod,1\n", name)


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("-", "DB=Server=db1;Port=1\n", {"DB": "Server=db1;Port=1"}),
        ("-", "web\teu,canary\n", {"web": "eu,canary"}),
        ("a.csv", "web\teu;canary\n", {"web": "eu;canary"}),
        ("-", "http://h/?q=1,up\n", {"http://h/?q=1": "up"}),
        ("a.tsv", "a,1\n", {"a": "1"}),
        ("a.csv", "a=1\n", {"a": "1"}),
        ("a.env", "a\t1\n", {"a": "1"}),
        ("a.ndjson", "a\tx\\ny\n", {"a": "x\ny"}),
        ("a.csv", '{"a":"1"}', {"a": "1"}),
        ("a.yaml", '[{"key":"a","value":"1"}]', {"a": "1"}),
        ("a.conf", "a = 1\n", {"a": "1"}),
    ],
)
def test_what_0_2_0_imported_is_read_under_any_name(name, text, expected):
    assert values(text, name) == expected


def test_content_must_fit_to_its_last_line():
    assert values("A=1,2\n" * 50 + "B=3\n") == {"A": "1,2", "B": "3"}
    assert "fits no --format (env, csv); as env, line 3" in refusal("A=1,2\nB=3\nC\n")


def test_a_url_with_a_query_does_not_make_a_table_a_env_file():
    assert values("url,http://host/?q=1\n") == {"url": "http://host/?q=1"}


def test_an_export_is_recognized_under_any_name():
    rows = [KeyRow("a", "text", b"1", "1.n.1", "", 0)]
    assert values(b"".join(ExportLines({"scuttled_export": 1}, rows)), "a.csv") == {"a": "1"}


def test_damaged_json_is_not_taken_for_a_table():
    assert "invalid JSON" in refusal('{"key": "a", "value": "1"\n')


def test_a_damaged_table_is_not_read_as_a_format_that_its_extension_excludes():
    assert "line 2: expected 2 columns" in refusal("a=b,1\nc=d,2,3\n", "a.csv")


def test_a_table_may_begin_with_a_bracket():
    assert values("[prod] web,1\n", "a.csv") == {"[prod] web": "1"}
    assert "--format" in refusal("[prod] web,1\n")


# -- every key and value comes back

texts = st.text("ab \t\r\n\\\"',;=#$-@{[\ufeff") | st.text(
    st.characters(codec="utf-8", min_codepoint=1)
)
states = st.dictionaries(texts.filter(str.strip), texts, min_size=1, max_size=4)


def encoded(text):
    return base64.b64encode(text.encode()).decode()


JSON_WRITERS = {
    "jsonl": lambda state: [{"key": key, "value": state[key]} for key in state],
    "json-object": lambda state: state,
    "consul": lambda state: [{"key": k, "flags": 0, "value": encoded(state[k])} for k in state],
    "etcd": lambda state: {
        "header": {"revision": 1},
        "kvs": [{"key": encoded(key), "value": encoded(state[key])} for key in state],
    },
}


@pytest.mark.parametrize("format", JSON_WRITERS)
@given(states.filter(lambda state: any(state.values())), st.sampled_from([None, 1]))
def test_json_gives_back_every_key_and_value(format, state, indent):
    text = json.dumps(JSON_WRITERS[format](state), indent=indent)
    assert values(text, format=format) == state
    assert "key" in state or values(text) == state


@pytest.mark.parametrize(("format", "mark"), [("csv", ","), ("csv-semicolon", ";"), ("tsv", "\t")])
@given(states, st.sampled_from([csv.QUOTE_ALL, csv.QUOTE_MINIMAL]))
def test_a_table_gives_back_every_key_and_value(format, mark, state, quoting):
    if any(key.startswith(("#", "\ufeff")) for key in state):
        quoting = csv.QUOTE_ALL
    table = io.StringIO()
    csv.writer(table, delimiter=mark, quoting=quoting).writerows([("key", "value"), *state.items()])
    assert values(table.getvalue(), format=format) == state


@given(st.dictionaries(st.text("AB_.", min_size=1), texts, min_size=1, max_size=4))
def test_a_env_file_gives_back_every_key_and_value(state):
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\r": "\\r"})
    text = "".join(f'{key}="{value.translate(escapes)}"\n' for key, value in state.items())
    assert values(text, ".env") == state


@given(states)
@example({"\ufeffa": "=1", "key": "value", "q": '"a ""b"" c"', "w": "C:\temp"})
def test_export_tsv_gives_back_every_key_and_value(state):
    text = exported_tsv(state)
    assert values(text, tsv=True) == state
    assert values(text.replace("\n", "\r\n").encode("utf-8-sig"), tsv=True) == state
    assert messages(text, tsv=True) == ""


# -- tables


@pytest.mark.parametrize(
    ("text", "expected", "message"),
    [
        ('a,"b, c"\nd,  e\n', {"a": "b, c", "d": "  e"}, "line 2: the space before the value"),
        ('a, 1\nb, "2,3"\nc,4\n', {"a": "1", "b": "2,3", "c": "4"}, "--format csv keeps them"),
        ("a;   1\nbcd; 2\n", {"a": "1", "bcd": "2"}, "--format csv-semicolon keeps them"),
        ("a,  1\nb,2\n", {"a": "  1", "b": "2"}, "line 1: the space before the value"),
        ('a," 1"\n', {"a": " 1"}, "no header"),
        ("Name,Value\nweb,1\n", {"web": "1"}, "and a header"),
        ("Host,Port\nweb,1\n", {"Host": "Port", "web": "1"}, "the first key is 'Host'"),
        ("Hosts,March\n\nkey,value\nweb,1\n", {"web": "1"}, "title above the header: 'Hosts,Ma"),
        ("Hosts\nkey,value\nweb,1\n", {"web": "1"}, "line 1: skipped as a title"),
        ('# a,"b\n#fff,white\n"# c",1\n', {"#fff": "white", "# c": "1"}, "line 1: skipped as a co"),
        ('a,"1\n# 2"\n', {"a": "1\n# 2"}, "no header"),
        ("sep=;\na;1,5\n", {"a": "1,5"}, "line 1: skipped as Excel's"),
        ("key,value\nkey,value\n", {"key": "value"}, "line 2: read as a key, not as a header"),
        ("key\tvalue\r\nuser\tCORP\\tom\r\n", {"user": "CORP\\tom"}, "backslashes are plain"),
        ("b\tx\\ny\r\na\tC:\\new\r\n", {"b": "x\\ny", "a": "C:\\new"}, "backslashes are plain"),
        ("key\tvalue\nadmin\tCORP\\tom\n", {"admin": "CORP\\tom"}, "backslashes are plain"),
        ('b\t"x, y"\na\t1\n', {"b": "x, y", "a": "1"}, "with tabs"),
        ('a\t"x ""y"""\r\n', {"a": 'x "y"'}, "with tabs"),
        ('"a"\t"x"\n', {"a": "x"}, "with tabs"),
        ('a\t"x\ny"\n', {"a": "x\ny"}, "with tabs"),
    ],
)
def test_a_table_is_read_with_a_message_about_each_doubt(text, expected, message):
    assert values(text, "a.csv") == expected
    assert message in messages(text, "a.csv")


@pytest.mark.parametrize("above", ["web,\ndb,\n", "web,1\n", "web,1\ndb,2\n\n"])
def test_rows_above_a_header_that_may_be_keys_are_not_dropped(above):
    assert "a header below rows that may be keys" in refusal(f"{above}key,value\nmq,1\n", "a.csv")


@pytest.mark.parametrize("mark", [",", "\t"])
def test_a_key_above_the_key_name_is_not_dropped_as_a_title(mark):
    text = "a,1\n\nname,value\nb,2\n".replace(",", mark)
    assert "a header below rows that may be keys" in refusal(text)


def test_a_named_format_keeps_spaces_and_backslashes():
    assert values("a, 1\n", format="csv") == {"a": " 1"}
    assert values("a\tCORP\\tom\n", format="tsv") == {"a": "CORP\\tom"}


@given(states)
@example({"# of users": "5", "Name": "Value", "q": '"x"', "w": "C:\temp", "f": "=1"})
def test_an_export_needs_no_option(state):
    assert values(exported_tsv(state), "a.tsv") == state


@pytest.mark.parametrize(
    ("text", "expected", "message"),
    [
        ("b\tx\\ny\n\na\t1", {"b": "x\ny", "a": "1"}, "--format tsv keeps them"),
        ("a\t=x\\ty\nname\tvalue\n", {"a": "=x\ty", "name": "value"}, "escapes"),
        ('a\t"x,y\n', {"a": '"x,y'}, "with tabs"),
        ("# a\t1\n", {"# a": "1"}, "--format tsv skips it"),
        ("a\tbin\\x64\n", {"a": "bin\\x64"}, "escapes only with --tsv"),
        ("a\tC:\\temp\n", {"a": "C:\\temp"}, "escapes only with --tsv"),
        ('a\t"x"\n', {"a": "x"}, "with tabs"),
    ],
)
@pytest.mark.parametrize("name", ["a.tsv", "-"])
def test_a_file_is_an_export_if_a_release_could_have_written_it(text, expected, message, name):
    assert values(text, name) == expected
    assert message in messages(text, name)


# -- lines of `export --tsv`


@pytest.mark.parametrize(
    ("content", "expected", "message"),
    [
        (b"key\tvalue\nport\t80\n", {"key": "value", "port": "80"}, "--tsv has no header"),
        (b'"a"\t"b ""c"""\n', {'"a"': '"b ""c"""'}, "quotes around a cell are part of it"),
        (b"faq\tQ:\\nWhy?\n", {"faq": "Q:\nWhy?"}, "for Windows paths"),
        (b"a\t\xfc\nb\t\xc3\xbc\n", {"a": "\udcfc", "b": "ü"}, "line 1: not UTF-8"),
        (b"a\t1\n\xef\xbb\xbfb\t2\n", {"a": "1", "\ufeffb": "2"}, "line 2: the byte order mark"),
        (b"done\t10%\r100%\n", {"done": "10%\r100%"}, ""),
        (b'sep=\t1\n \t\n# a\t"\n', {"sep=": "1", " ": "", "# a": '"'}, ""),
        ("a\tü\r\n".encode("utf-16"), {"a": "ü"}, ""),
    ],
)
def test_lines_of_earlier_releases_and_of_programs_are_data(content, expected, message):
    assert values(content, tsv=True) == expected
    assert message in messages(content, tsv=True)


def test_an_export_that_a_spreadsheet_has_saved_again_is_rejected():
    assert "if a spreadsheet added them" in refusal('a\t"{""n"":1}"\r\n', tsv=True)


@pytest.mark.parametrize("cell", ["=1+1", "+1+1", "-1+1", "@SUM(1)", "-A1", "--all", "-1e", "-"])
def test_export_escapes_what_a_spreadsheet_would_run(cell):
    escaped = f"\\x{ord(cell[0]):02x}{cell[1:]}"
    assert exported_tsv({cell: cell}) == f"{escaped}\t{escaped}\n"


@pytest.mark.parametrize("cell", ["-5", "+49", "-1.50", "-.5", "-1e-3", "a=b", "a@b", "1-2"])
def test_export_keeps_numbers_and_other_text(cell):
    assert exported_tsv({cell: cell}) == f"{cell}\t{cell}\n"


# -- .env

env_values = st.lists(st.sampled_from([*"an \t\xa0#='\"\\$\n", "\r\n", "\\\\"]), max_size=6)
env_lines = st.tuples(
    st.sampled_from(["A=", "B = ", " export C=", "'D E'=", "# ", "export", "export =", "F", ""]),
    st.sampled_from(["", "'", '"']),
    env_values.map("".join),
    st.sampled_from(["", " ", "#c", " # c"]),
).map(lambda parts: "{0}{1}{2}{1}{3}".format(*parts))


@settings(max_examples=600)
@given(st.lists(env_lines, max_size=3).map(lambda lines: "\n".join(["Z=1", *lines])))
@example('A="one\\ntwo"\nB="5\\$"\nC="ab"#c\nD="one  \r\ntwo"\nE= # c\nF=#c\nG=${A}')
@example("Z=1\nexport # c")
@example("Z=1\n'a\nb'=c")
def test_env_files_are_read_as_python_dotenv_reads_them(text):
    bindings = list(parse_stream(io.StringIO(text, newline=None)))
    # A stray apostrophe makes python-dotenv join lines into one name. That is refused, too.
    has_joined = any("\n" in (found.key or "") for found in bindings)
    if has_joined or any(found.error or (found.key and found.value is None) for found in bindings):
        assert refusal(text, format="env").startswith("line ")
    else:
        assert values(text, ".env") == {found.key: found.value for found in bindings if found.key}


@pytest.mark.parametrize("line", ['A="5\\$"', 'A="ab"#c'])
def test_a_value_that_sh_reads_differently_is_reported(line):
    assert "unlike in sh" in messages(line)


@pytest.mark.parametrize("line", [r"A='it'\''s 5$'", """A='it'"'"'s 5$' # price"""])
def test_an_apostrophe_is_read_as_sh_writes_it(line):
    assert values(line, ".env") == {"A": "it's 5$"}


@pytest.mark.parametrize(
    ("quoted", "in_sh"),
    [
        *((r'"C:\new"', r"C:\new"), (r"'x\\y'", r"x\\y"), (r'"\bcat\b"', r"\bcat\b")),
        *((r'"it\'s"', r"it\'s"), (r'"5\$"', "5$"), ('"ab"#c', "ab#c")),
        ("'a\\\\\nb'", "a\\\\\nb"),
    ],
)
def test_the_note_about_another_reading_names_its_option(quoted, in_sh):
    assert "--format env-sh" in messages(f"A={quoted}", ".env")
    assert values(f"A={quoted}", format="env-sh") == {"A": in_sh}


@pytest.mark.parametrize("line", [r'A="C:\\new"', r'A="C:\Data"', r"A='C:\new'", r'A="\"a\""'])
def test_backslashes_that_sh_reads_alike_are_not_reported(line):
    assert messages(line, ".env") == "a .env file"


def test_a_env_file_that_only_sh_accepts_is_read_as_in_sh():
    assert values("A='C:\\dir\\'\nB=\"x\"'y'z # c\n", ".env") == {"A": "C:\\dir\\", "B": "xyz"}


def test_a_windows_folder_in_quotes_does_not_swallow_the_next_lines():
    text = 'TOOLS="C:\\tools\\"\nNAME=web1\nDATA="D:\\data\\"\n'
    assert 'line 1: unexpected text after the quotes (\\" does not close' in refusal(text, ".env")


# -- JSON

ETCD = '{"header":{"revision":3},%s}'


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('[{"key":"dark","value":"beta","flags":["ui"]}]', {"dark": "beta"}),
        ('[{"key":"a","value":"MQ==","flags":"0"}]', {"a": "1"}),
        ('{"key":"abc","host":"db1"}', {"key": "abc", "host": "db1"}),
        ('{"header":{"revision":3},"a":"1"}', {"header": '{"revision":3}', "a": "1"}),
        (ETCD % '"kvs":[{"key":"YQ=="},{"key":"Yg==","value":"MQ=="}]', {"a": "", "b": "1"}),
    ],
)
def test_the_layout_of_json_follows_from_its_fields(text, expected):
    assert values(text) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"key": 3.10, "value": "x"}', '"key" is missing or not text'),
        ('{"key": 3.10}', 'expected either "value"'),
        ('{"key":"a","key":"b","value":"x"}', "a field occurs twice"),
        ('{\n"key":"a","value":"v"}\n{"name":"b"}', "but the JSON before it is jsonl"),
        ('[{"Key":"a","Value":"1"}]', "no capitals"),
        ('# hosts\n{"key":"a","value":"1"}\n', "line 1: comment in JSON"),
        ('[{"key":"a","value":"MQ==","flags":0},{"key":"b","value":"2"}]', "--format consul or"),
        ('[{"key":"a","flags":0}]', 'expected either "value"'),
        ('{"a":"1","v":1,"end":true}', "--format json-object"),
        ('{"v":1,"end":true}', "--format json-object"),
    ],
)
def test_unclear_json_is_rejected_with_the_cause(text, message):
    assert message in refusal(text)


@pytest.mark.parametrize(
    ("text", "expected", "message"),
    [
        ('{\n"key":"a","value":"v","host":"h"}', {"a": "v"}, "--format json-object"),
        ('[{"key":"a","value":"/w==","flags":0}]', {"a": "\udcff"}, "--format jsonl keeps them"),
        (ETCD % '"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true', {"a": "1"}, "partial export"),
        (ETCD % '"count":5', {}, "partial export"),
        (ETCD % '"kvs":[{"key":"YQ=="}],"count":1', {"a": ""}, "--keys-only"),
        (ETCD % '"kvs":[{"key":"YQ==","value":"MQ==","lease":7}]', {"a": "1"}, "loses its TTL"),
    ],
)
def test_doubtful_json_is_read_as_in_0_2_0_with_a_note(text, expected, message):
    assert values(text) == expected
    assert message in messages(text)


def test_ignored_fields_are_reported():
    assert "are ignored" in messages('{"key":"a","value":"v","host":"h"}')
    assert messages('{"v":1,"key":"a","value":"v","rev":"1.n.1","node":"n"}') == ""


def test_exact_numbers_are_written_as_they_were_read():
    text = '{"a":[1.50,{"b":1E5,"c":[]},{},"1.50",null],"d":0.1}'
    assert dump_exactly(read_exactly(text)[0]) == text


def test_numbers_in_the_state_of_a_model_are_floats():
    text = '{"scuttled_export":1,"models":1}\n{"model":"m","type":"set","state":[1.50]}\n'
    assert [section.state for section in opened(text, checksum=False)] == [[1.5]]


# -- limits


@pytest.mark.parametrize("form", ['{"key":"a","value":%s}', '{"a":%s}', '[{"key":"a","value":%s}]'])
def test_json_is_nested_up_to_the_limit(form):
    def nested(levels):
        return "[" * levels + "1.50" + "]" * levels

    limit = DEPTH_MAX
    assert values(form % nested(limit)) == {"a": nested(limit)}
    for levels in (limit + 1, 100_000):
        assert f"at most {limit} levels" in refusal(form % nested(levels))


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(import_source, "ROW_CHARS_MAX", 1000)
    monkeypatch.setattr(import_text, "ROW_CHARS_MAX", 1000)
    monkeypatch.setattr(import_json, "JSON_CHARS_MAX", 1000)
    monkeypatch.setattr(import_json, "MODEL_LINE_CHARS_MAX", 5000)


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    ("start", "piece"),
    [
        *(('{"key":"a","value":"', "x"), ("[\n", "1,\n"), ("a,", "x")),
        *(('a,"', "x\n"), ("A=", "x"), ('A="', "x\n")),
    ],
)
def test_an_endless_line_or_value_is_rejected_with_the_limit(start, piece):
    content = gzip.compress((start + piece * 2000).encode())
    assert "longer than the limit of 1,000 characters" in refusal(content)


@pytest.mark.usefixtures("low_limits")
def test_the_line_of_a_model_has_a_higher_limit():
    text = '{"scuttled_export":1,"models":1}\n{"v":1,"model":"m","type":"value","state":"%s"}\n'
    assert len(list(opened(text % ("x" * 2000), checksum=False))) == 1
    assert "limit of 5,000" in refusal(text % ("x" * 5000), checksum=False)
