"""What an import decides, from a file and the models that exist."""

import io

import pytest

from scuttled.errors import DataError, Refused
from scuttled.tools.backup.formats.detect import ImportFile
from scuttled.tools.backup.formats.json import Section
from scuttled.tools.backup.formats.source import ExportHeader
from scuttled.tools.backup.import_contents import Contents, ImportOptions, Part
from scuttled.tools.backup.import_plan import (
    Action,
    Existing,
    Lifetime,
    MissingSlash,
    Plan,
    check_types,
    plan_model,
)

NOW_MS = 1000
UPDATES = {"updates": [], "clock": {}}
CUSTOM_TYPES = {"slotted": True, "slotless": False}
EMPTY, FILLED = Existing(0), Existing(3)


def of_type(data_type, state=UPDATES, *, ttl_ms=0, keep_ms=None, model="m"):
    return Part(model, Section(model, ttl_ms, data_type, state, keep_ms))


def with_keys(keys, expired=""):
    lasts = dict.fromkeys(keys.split(), True) | dict.fromkeys(expired.split(), False)
    return Part("m", keys=lasts)


def having(keys):
    return Existing(len(keys.split()), keys=keys.split())


def planned(part, existing, mode="merge", *, under="", types=CUSTOM_TYPES, **header):
    options = ImportOptions("file", mode, under)
    return plan_model(part, existing, ExportHeader(**header), options, types)


# -- the action


@pytest.mark.parametrize(
    ("data_type", "existing", "mode", "action"),
    [
        ("map", None, "merge", Action.SET_KEYS),
        ("map", FILLED, "missing", Action.SET_KEYS),
        ("map", FILLED, "replace", Action.SET_KEYS),
        ("log", None, "merge", Action.RESTORE),
        ("log", EMPTY, "missing", Action.RESTORE),
        ("log", FILLED, "merge", Action.LEAVE),
        ("counter", FILLED, "missing", Action.LEAVE),
        ("counter", FILLED, "replace", Action.RESTORE),
        ("slotted", EMPTY, "merge", Action.RESTORE),
        ("slotted", FILLED, "merge", Action.LEAVE),
        ("slotted", FILLED, "replace", Action.RESTORE),
        ("slotless", FILLED, "merge", Action.MERGE),
        ("slotless", FILLED, "replace", Action.MERGE),
    ],
)
def test_type_content_and_mode_choose_the_action(data_type, existing, mode, action):
    assert planned(of_type(data_type), existing, mode).action is action


@pytest.mark.parametrize(
    ("part", "types", "action", "remark"),
    [
        (of_type("new"), CUSTOM_TYPES, Action.SKIP, "this daemon does not know data type 'new'"),
        (of_type("new", None), {}, Action.SKIP, "the file has no updates of data type 'new'"),
        (of_type("new"), {}, Action.MERGE_LATER, ""),
        (of_type("value", None), {}, Action.RESTORE, ""),
    ],
)
def test_a_custom_type_needs_its_updates_and_a_daemon_that_may_know_it(part, types, action, remark):
    step = planned(part, None, types=types)
    assert (step.action, step.remark) == (action, remark)


@pytest.mark.parametrize(("existing", "size"), [(None, None), (EMPTY, 0), (FILLED, 3)])
def test_a_missing_model_differs_from_an_empty_one(existing, size):
    assert planned(of_type("set"), existing).existing_size == size


def test_a_model_of_another_type_refuses_the_import():
    parts = [of_type("set", model="new"), of_type("set", model="same"), with_keys("a")]
    with pytest.raises(Refused, match="model 'm' is a counter, not a map"):
        check_types(parts, {"same": "set", "m": "counter"})


# -- TTL and --keep


@pytest.mark.parametrize(("data_type", "option"), [("map", "ttl_ms"), ("log", "keep_ms")])
@pytest.mark.parametrize(
    ("in_file", "existing", "mode", "after", "is_lost"),
    [
        (5, None, "merge", 5, False),
        (5, EMPTY, "missing", 5, False),
        (5, Existing(0, 9), "merge", 9, False),
        (0, Existing(0, 9), "merge", 9, False),
        (5, Existing(3, 9), "replace", 5, False),
        (0, Existing(3, 9), "replace", 0, True),
        (0, FILLED, "replace", 0, False),
    ],
)
def test_a_new_or_replaced_model_gets_the_lifetime_of_the_file(
    data_type, option, in_file, existing, mode, after, is_lost
):
    step = planned(of_type(data_type, **{option: in_file}), existing, mode)
    assert (step.lifetime, step.loses_lifetime) == (Lifetime(option, after), is_lost)


@pytest.mark.parametrize(
    ("part", "existing", "given", "lifetime"),
    [
        (of_type("map", ttl_ms=5), FILLED, {}, ("ttl_ms", 0)),
        (of_type("log", keep_ms=5), FILLED, {}, None),
        (of_type("log", keep_ms=None), Existing(3, 9), {"mode": "replace"}, ("keep_ms", 9)),
        (of_type("set"), None, {}, None),
        (with_keys("a"), None, {}, None),
        (with_keys("a"), None, {"ttl_ms": 5}, ("ttl_ms", 5)),
        (with_keys("x/a"), None, {"ttl_ms": 5, "under": "x/"}, None),
    ],
)
def test_only_a_lifetime_for_the_whole_model_is_written(part, existing, given, lifetime):
    assert planned(part, existing, **given).lifetime == lifetime


# -- deletions


@pytest.mark.parametrize(
    ("part", "existing", "mode", "surplus", "has_new_keys"),
    [
        (with_keys("a b"), having("b c"), "merge", [], True),
        (with_keys("a b"), having("b c"), "missing", [], True),
        (with_keys("a b"), having("b c"), "replace", ["c"], True),
        (with_keys("b"), having("b c"), "replace", ["c"], False),
        (with_keys("b", expired="a c"), having("b c"), "replace", ["c"], False),
        (with_keys(""), having("b c"), "replace", ["b", "c"], False),
        (with_keys("a"), None, "replace", [], True),
    ],
)
def test_replace_deletes_the_keys_that_the_file_lacks(part, existing, mode, surplus, has_new_keys):
    step = planned(part, existing, mode)
    assert (step.surplus, step.has_new_keys) == (surplus, has_new_keys)


@pytest.mark.parametrize(
    ("given", "in_file", "here", "surplus", "remark"),
    [
        ({"under": "app/"}, "app/a", "app/b", ["app/b"], ""),
        ({"under": "app_"}, "app_a", "app_b", ["app_b"], ""),
        ({"under": "app"}, "app/a", "app app/b", ["app", "app/b"], ""),
        ({"under": "app"}, "app/a", "app/b apple", ["app/b"], "kept 1 key beside 'app': 'apple'"),
        (
            *({"prefix": "app"}, "app.a", "app-b app.b app/b"),
            *(["app.b", "app/b"], "kept 1 key beside 'app': 'app-b'"),
        ),
        (
            *({"under": "app"}, "apphost", "apphost"),
            *([], "--under 'app' has no slash, so it makes keys such as 'apphost'"),
        ),
        ({"prefix": "app"}, "apple", "apple", [], ""),
        (
            *({"prefix": "app"}, "apple", "apple apply"),
            *(["apply"], "the prefix 'app' of file has no slash, so it includes 'apply'"),
        ),
    ],
)
def test_a_prefix_within_a_word_takes_no_key_unnoticed(given, in_file, here, surplus, remark):
    step = planned(with_keys(in_file), having(here), "replace", **given)
    assert (step.surplus, step.remark) == (surplus, remark)


def test_under_without_a_slash_must_not_delete():
    with pytest.raises(MissingSlash, match="keys such as 'apphost' and deletes 'apple'"):
        planned(with_keys("apphost"), having("apple"), "replace", under="app")


@pytest.mark.parametrize(
    ("part", "existing", "mode", "pruned", "replaced"),
    [
        (with_keys("a"), having("a b"), "replace", 1, 0),
        (with_keys("a"), having("a"), "replace", 0, 0),
        (of_type("set"), FILLED, "replace", 0, 1),
        (of_type("set"), EMPTY, "replace", 0, 0),
        (of_type("set"), FILLED, "merge", 0, 0),
        (of_type("slotless"), FILLED, "replace", 0, 0),
    ],
)
def test_the_plan_names_the_models_that_lose_content(part, existing, mode, pruned, replaced):
    plan = Plan([planned(part, existing, mode)], "")
    assert (len(plan.pruned), len(plan.replaced)) == (pruned, replaced)


# -- the parts of a file

KEYS = b'{"key":"k","value":"1"}\n{"key":"old","value":"2","expires_ms":1}\n'
MODELS = b"""{"v":1,"scuttled_export":1,"models":2}
{"v":1,"model":"a","type":"map"}
{"v":1,"key":"k","value":"1"}
{"v":1,"model":"b","type":"map"}
{"v":1,"key":"k","value":"2"}
"""
PARTIAL = b'{"header":{"revision":1},"kvs":[{"key":"aw==","value":"MQ=="}],"more":true}'


def opened(data, **options):
    file = ImportFile(io.BytesIO(data), checksum=False)
    return Contents(file, ImportOptions("file", **options), NOW_MS)


@pytest.mark.parametrize(
    ("data", "model", "chosen"),
    [(KEYS, "", ["default"]), (KEYS, "b", ["b"]), (MODELS, "", ["a", "b"]), (MODELS, "b", ["b"])],
)
def test_only_the_chosen_models_are_sent_and_planned(data, model, chosen):
    contents = opened(data, model=model)
    assert [fields["model"] for _, fields in contents.loads] == chosen
    assert [part.model for part in contents.chosen_parts()] == chosen


def test_a_part_has_its_keys_with_their_prefix_and_whether_they_last():
    assert opened(KEYS, under="x/").chosen_parts()[0].keys == {"x/k": True, "x/old": False}


@pytest.mark.parametrize(
    ("data", "options", "error", "message"),
    [
        (MODELS, {"model": "c"}, Refused, "no model 'c' in file, which has a, b"),
        (PARTIAL, {"mode": "replace"}, DataError, "a partial export can't replace all keys"),
        (b"[]", {"mode": "replace"}, DataError, "file: no keys found"),
    ],
)
def test_a_file_that_lacks_what_was_asked_for_is_refused(data, options, error, message):
    with pytest.raises(error, match=message):
        opened(data, **options).chosen_parts()
