"""Templates: functions and filters, errors, and what is recorded of each rendering."""

import os
import signal
from pathlib import Path

import pytest
from support.examples import DOCS, fenced
from support.scripted_daemon import HANG_UP, error

from scuttled.client.client import Client
from scuttled.errors import DataError, NoInput, Unavailable, UsageError
from scuttled.tools.key_lister import SCANS_MAX
from scuttled.tools.render import template as state_template
from scuttled.tools.render import template_limits
from scuttled.tools.render.template import FILTERS, StateTemplate
from scuttled.util.json_depth import DEPTH_MAX


@pytest.fixture
def template(tmp_path):
    (tmp_path / "t.j2").touch()
    return StateTemplate(str(tmp_path / "t.j2"), model="default", environ={"HOME": "/root"})


@pytest.fixture
def render(daemon, template):
    """Render the template with these keys, after giving it a new source if there is one."""
    daemon.put("svc/db/1", b"10.0.0.3:5432")
    daemon.put("svc/web/2", b"10.0.0.2:80")
    daemon.put("svc/web/1", b"10.0.0.1:80")
    daemon.put("limits", b'{"cpu": 4, "on": true, "to": "a&b"}', "json")
    daemon.put("null", b"null", "json")
    daemon.put("logo", b"\x89PNG", "bytes")

    def text(source=None):
        if source is not None:
            Path(template.path).write_text(source)
        with Client.connect([daemon.path]) as client:
            return template.render(client).decode("utf-8", "surrogateescape")

    return text


@pytest.mark.parametrize("name", ["services", "service_names"])
def test_a_later_function_is_an_undefined_variable_unless_it_is_called(render, name):
    assert render(f"{{{{ {name} | default('none') }}}} {{{{ {name} is defined }}}}") == "none false"
    assert render(f"{{{{ {name} is defined }}}}{{{{ {name}('web') if false else '' }}}}") == "true"
    with pytest.raises(DataError, match=f"'{name}' is undefined"):
        render(f"{{{{ {name} }}}}")


def test_a_template_reads_the_state(render):
    for source, text in (
        ('{{ get("svc/web/1") }}\n', "10.0.0.1:80\n"),
        ("\ufeffsaved by an editor for Windows\r\n", "saved by an editor for Windows\n"),
        ('{{ get("nope", "none") }} {{ exists("nope") }} {{ exists("null") }}', "none false true"),
        ('{{ keys("svc/web/") | join(" ") }}', "svc/web/1 svc/web/2"),
        ('{{ names("svc/") | join(" ") }}', "db web"),
        (
            '{% for key, address in items("svc/web/") %}\n'
            "  {{ key | basename }} = {{ address }}\n"
            "{% endfor %}\n",
            "  1 = 10.0.0.1:80\n  2 = 10.0.0.2:80\n",
        ),
        (  # consul-template's `ls`
            '{% for key, value in items("svc/") if "/" not in key.removeprefix("svc/web/") %}'
            "{{ key | basename }} {% endfor %}",
            "1 2 ",
        ),
        (  # confd's `lsdir`
            '{% for name in names("") if keys(name ~ "/") %}{{ name }} {% endfor %}',
            "svc ",
        ),
        ('{{ get("nope", "") or "x" }}', "x"),
        ('{{ get("limits").cpu + 1 }} {{ get("limits").on }}', "5 true"),
        ('{{ get("limits") }}', '{"cpu": 4, "on": true, "to": "a&b"}'),
        ('{{ get("logo") }}', "\udc89PNG"),
        ('{{ get("logo") | b64encode }} {{ "eA==" | b64decode }}', "iVBORw== x"),
        ("{{ '[1, 2]' | fromjson | last }} {{ 'a/b' | dirname }}", "2 a"),
        ('{{ env("HOME") }} {{ env("NOPE", "none") }}', "/root none"),
    ):
        assert render(source) == text


def test_an_error_in_a_template_names_its_line(render, tmp_path):
    for source, words in (
        ('\n{{ get("nope") }}', "t.j2:2: no key 'nope' in model default"),
        ('{{ env("NOPE") }}', "t.j2:1: no variable 'NOPE' in the environment"),
        ("\n\n{{ nope }}", "t.j2:3: 'nope' is undefined"),
        ('{{ get("limits").ram }}', "t.j2:1: 'dict object' has no attribute 'ram'"),
        ("\n{% for x in %}", "t.j2:2: Expected an expression, got 'end of statement block'"),
        ("\n{{ 1 / 0 }}", "t.j2:2: ZeroDivisionError: division by zero"),
        ("{{ get }}", "t.j2:1: TypeError: Object of type method is not JSON serializable"),
        ("{{ '\"\\\\ud800\"' | fromjson }}", "t.j2: UnicodeEncodeError: "),
        ('{% include "nope.j2" %}', "t.j2:1: no file 'nope.j2'"),
        ('{% include "inner.j2" %}', "inner.j2:2: 'nope' is undefined"),
        ('{% if not keys("x/") %}\n{{ fail("none left") }}{% endif %}', "t.j2:2: none left"),
        ('{{ names("svc") }}', "t.j2:1: invalid prefix in names('svc'): it must end in /"),
        ('{{ get("k", model="_x") }}', "t.j2:1: templates cannot read the system model _x"),
    ):
        (tmp_path / "inner.j2").write_text("\n{{ nope }}")
        with pytest.raises(DataError) as caught:
            render(source)
        assert caught.value.message.startswith(f"{tmp_path}/{words}")


def test_a_missing_model_is_an_error_of_the_template(daemon, render, template):
    """Otherwise a typo would give a configuration without servers. A lost daemon is no error."""
    daemon.answers["list"] = lambda request: [error(1, f"no model '{request['model']}'")]
    with pytest.raises(DataError, match=f"{template.path}:1: no model 'flet'"):
        render('{{ keys("svc/", model="flet") }}')
    daemon.answers["get"] = lambda request: [HANG_UP]
    with pytest.raises(Unavailable):
        render('{{ get("k") }}')


def test_a_missing_or_binary_template_is_an_error(render, template):
    Path(template.path).write_bytes(b"\n\xff")
    with pytest.raises(DataError, match=f"{template.path}:2: not UTF-8"):
        render()
    Path(template.path).unlink()
    with pytest.raises(NoInput, match=r"cannot read .*: no such file"):
        render()
    with pytest.raises(NoInput, match=r"cannot read .*: no such file"):
        StateTemplate(template.path, model="default", environ={})


def test_each_key_is_read_once_and_recorded(daemon, render, template):
    """So a text never holds two values of one key."""
    daemon.put("a*b", b"1")
    daemon.node.ok("model_create", model="fleet", type="map")
    render('{{ get("a*b") }}{{ get("a*b") }}{{ keys("svc/") }}{{ keys("x/", model="fleet") }}')
    assert template.reads == {"default": {r"a\*b", "svc/"}, "fleet": {"x/"}}
    assert len(daemon.asked("get")) == 1
    render("")
    assert template.reads == {}


def test_only_what_can_be_watched_is_recorded(render, template):
    """A name may come from a value that any node can write."""
    for call in (
        'get("k" * 5000)',
        'keys("k" * 5000)',
        'get("\\ud800")',
        'get("k", 1, model="a b")',
    ):
        with pytest.raises((DataError, UsageError), match=r"invalid|at most"):
            render("{{ " + call + " }}")
        assert not any(template.reads.values())


def test_a_changed_template_or_include_is_noticed_once(render, template, tmp_path):
    inner = tmp_path / "inner.j2"
    inner.write_text("one")
    assert render('{% include "inner.j2" %}') == "one"
    assert not template.has_changed()
    (tmp_path / "new").write_text("two!")
    os.replace(tmp_path / "new", inner)
    assert template.has_changed()
    assert not template.has_changed()
    assert render() == "two!"
    assert not template.has_changed()
    inner.unlink()
    assert template.has_changed()


def test_imported_macros_read_current_keys_at_each_rendering(daemon, render, template, tmp_path):
    """What an imported template reads is followed, too."""
    macro = "{% macro of(key) %}{{ get(key) }}/{{ size }}{% endmacro %}"
    (tmp_path / "macros.j2").write_text('{% set size = get("size") %}' + macro)
    Path(template.path).write_text('{% from "macros.j2" import of %}{{ of("a") }}')
    for text in "12":
        daemon.put("a", text.encode())
        daemon.put("size", text.encode())
        assert render() == f"{text}/{text}"
        assert template.reads == {"default": {"a", "size"}}


def test_all_functions_and_filters_are_documented():
    page = (DOCS / "reference/render.md").read_text("utf-8")
    missing = [name for name in StateTemplate.functions if f"| `{name}(" not in page]
    missing += [name for name in FILTERS if f"`{name}`" not in page]
    assert not missing, f"docs/reference/render.md says nothing of {missing}"


def test_the_example_that_keeps_the_last_servers_fails_without_any(render, daemon):
    source = fenced(DOCS / "reference/render.md", "{% if not keys")
    assert not render(source).strip()
    daemon.node.ok("del", keys=["svc/web/1", "svc/web/2"])
    with pytest.raises(DataError, match="no server is left"):
        render(source)


def test_a_loop_over_folders_does_not_scan_the_model_for_each(daemon, render, template):
    for number in range(100):
        daemon.put(f"many/{number:02}/a", b"%d," % number)
    text = render(
        '{% for name in names("many/") if keys("many/" ~ name ~ "/") %}'
        '{% for key, value in items("many/" ~ name ~ "/") %}{{ value }}{% endfor %}{% endfor %}'
    )
    assert text == "".join(f"{number}," for number in range(100))
    assert len(daemon.asked("list")) == 2 * (SCANS_MAX + 1)
    assert "many/99/" in template.reads["default"]
    daemon.put("many/99/a", b"new")
    assert render().endswith("98,new")


def test_a_loop_of_get_does_not_ask_for_each_key(daemon, render, monkeypatch):
    monkeypatch.setattr(state_template, "_GETS_PER_CHECK", 10)
    for number in range(100):
        daemon.put(f"many/{number:02}", b"%d," % number)
    loop = '{% for key in keys("many/") %}{{ get(key) }}{% endfor %}'
    text = render(loop + '{{ get("limits").cpu }} {{ exists("null") }} {{ exists("nope") }}')
    assert text == "".join(f"{number}," for number in range(100)) + "4 true false"
    assert len(daemon.asked("get")) == 10


@pytest.mark.parametrize(("model", "gets"), [("default", 10), ("absent", 100)])
def test_absent_keys_count_towards_a_copy_of_a_model(daemon, render, monkeypatch, model, gets):
    monkeypatch.setattr(state_template, "_GETS_PER_CHECK", 10)
    body = '{{ get("no/" ~ i, "-", model="MODEL") }}'.replace("MODEL", model)
    assert render("{% for i in range(100) %}" + body + "{% endfor %}") == "-" * 100
    assert len(daemon.asked("get")) == gets


def test_an_undefined_reason_to_fail_is_an_error_with_its_line(render):
    assert refusal(render, "{{ fail(nope) }}").endswith("t.j2:1: 'nope' is undefined")


def test_a_template_is_rendered_where_limits_cannot_be_set(render, monkeypatch):
    def forbid(*_):
        raise ValueError("not allowed to raise maximum limit")  # Python's word for EPERM

    monkeypatch.setattr(template_limits.resource, "setrlimit", forbid)
    assert render("text") == "text"


DOUBLING = "{% set n = namespace(v=V) %}{% for i in range(64) %}{% set n.v = E %}{% endfor %}"
FOR_EVER = "{% for i in range(10**30) %}BODY{% endfor %}"
TOO_SLOW = "takes too long (limit: 0.1 s of CPU time, plus 1 ms for each key it finds)"


def refusal(render, source):
    with pytest.raises(DataError) as caught:
        render(source)
    return caught.value.message


@pytest.mark.parametrize(
    "source",
    [
        FOR_EVER.replace("BODY", ""),
        FOR_EVER.replace("BODY", '{{ get("limits").cpu }}'),
        FOR_EVER.replace("BODY", '{{ get("k" ~ i, "") }}'),
        FOR_EVER.replace("BODY", '{% do items("s" ~ "*" * (i % 50 + 1)) %}'),
        "{% set l = [1] %}{% for i in l if l.append(i) %}{% endfor %}",
        "{% macro m(n) %}{{ m(n - 1) ~ m(n - 1) if n }}{% endmacro %}{{ m(99) }}",
        "{{ 10 ** (10 ** 10) }}",
        "{{ range(10 ** 18) | sum }}",  # one call of C, which no signal handler interrupts
    ],
)
def test_an_endless_template_is_refused_with_the_limit_of_time(render, monkeypatch, source):
    monkeypatch.setattr(template_limits, "CPU_MS_MAX", 100)
    assert TOO_SLOW in refusal(render, source)
    monkeypatch.undo()
    assert render('{{ get("limits").cpu }}') == "4"


@pytest.mark.parametrize(
    "source",
    [
        '{{ "x" * 10**15 }}',
        '{{ "x" | center(10**9) }}',
        '{{ "a\\nb" | indent(10**9) }}',
        '{{ "%999999999s" | format("x") }}',
        FOR_EVER.replace("BODY", '{{ "x" * 10**5 ~ i }}'),
        DOUBLING.replace("V", '"x"').replace("E", "n.v ~ n.v"),
        DOUBLING.replace("V", '"x"').replace("E", 'n.v | replace("x", "xxxxxxxx" * 99)'),
        DOUBLING.replace("V", "[1]").replace("E", "n.v + n.v"),
        '{% macro m(s) %}{{ m(s ~ s) }}{% endmacro %}{{ m("x") }}',
    ],
)
def test_a_growing_template_is_refused_with_the_limit_of_memory(render, monkeypatch, source):
    monkeypatch.setattr(template_limits, "MEMORY_BYTES_MAX", 1 << 27)
    assert "needs too much memory (limit: 0.125 GiB)" in refusal(render, source)


@pytest.mark.parametrize(
    "source",
    [
        "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}",
        '{% include "t.j2" %}',
        "{% for i in [1] recursive %}{{ loop([1]) }}{% endfor %}",
    ],
)
def test_endless_recursion_is_refused_with_its_limit(render, source):
    assert "nested too deeply (limit: " in refusal(render, source)


def test_a_limit_names_the_line_and_keeps_the_keys_to_watch(render, template):
    """A change of such a key may end the error."""
    message = refusal(render, '\n{{ "x" * get("limits").cpu ** 25 }}')
    assert message == f"{template.path}:2: the template needs too much memory (limit: 1 GiB)"
    assert template.reads == {"default": {"limits"}}


def test_each_key_adds_to_the_time_once(render, monkeypatch):
    monkeypatch.setattr(StateTemplate, "env", lambda self: self._process._keys)
    reads = 'keys("svc/"), items("svc/web/"), get("svc/db/1"), get("logo"), get("nope", 1)'
    assert render("{% do [" + reads + "] %}{{ env() }}") == "4"


def test_a_process_that_is_killed_is_an_error_of_the_template(render, monkeypatch):
    """The kernel does that on a machine with less memory than the limit."""
    monkeypatch.setattr(StateTemplate, "env", lambda self: signal.raise_signal(signal.SIGKILL))
    assert refusal(render, "{{ env() }}").endswith("the template ended with signal 9")


def test_a_value_at_the_limit_of_nesting_reaches_the_template(daemon, render):
    daemon.put("deep", b"[" * DEPTH_MAX + b"]" * DEPTH_MAX, "json")
    assert render('{{ get("deep") | length }} {{ items("deep") | length }}') == "1 1"


def test_a_file_without_an_end_is_refused_as_a_template(render, monkeypatch):
    monkeypatch.setattr(state_template, "TEMPLATE_BYTES_MAX", 1 << 20)
    with pytest.raises(DataError, match=r"too large for a template \(limit: 1 MiB\)"):
        StateTemplate("/dev/zero", model="default", environ={})
    with pytest.raises(DataError, match=r"t\.j2:1: /dev/zero is too large"):
        render('{% include "/dev/zero" %}')


def test_a_template_from_a_pipe_can_be_rendered_again(daemon):
    reading, writing = os.pipe()
    os.write(writing, b"text")
    os.close(writing)
    template = StateTemplate(f"/dev/fd/{reading}", model="default", environ={})
    with open(reading), Client.connect([daemon.path]) as client:
        assert [template.render(client), template.render(client)] == [b"text", b"text"]
