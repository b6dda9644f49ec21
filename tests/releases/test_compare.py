"""What counts as a difference from an earlier release."""

import pytest
from releases import compare


def differences(command, old, new):
    blank = {"code": 0, "output": "", "keys": {}}
    old, new = (blank | ({"output": one} if isinstance(one, str) else one) for one in (old, new))
    return list(compare.result_differences(f"scene: {command}", old, new))


@pytest.mark.parametrize(
    ("command", "old", "new"),
    [
        ("scuttled ls -l", "k\tv\n", "k\tv\ttext\n"),
        ("scuttled -j ls", '{"key":"k"}\n', '{"ttl":1,"key":"k"}\n'),
        ("scuttled import f", {"code": 65}, {"keys": {"default k": "text v"}}),
        (
            "scuttled ls -l",
            "k\t7365965503041536.1a40697cccd8b587.1\n",
            "k\t7365965509156864.5a02ef7585bc7f0b.z9\n",
        ),
        ("~ scuttled -j peers", '{"rtt":1.5,"lag":0}\n', '{"rtt":null,"lag":7}\n'),
    ],
)
def test_additions_ids_and_varying_values_are_no_difference(command, old, new):
    assert differences(command, old, new) == []


@pytest.mark.parametrize(
    ("command", "old", "new"),
    [
        ("scuttled import f", "", {"code": 65}),
        ("scuttled import f", {"code": 65}, {"code": 2}),
        ("scuttled get k", {"code": 1}, ""),
        ("scuttled import f", {"keys": {"m k": "text 80"}}, {"keys": {"m k": "json 80"}}),
        ("scuttled del k", "", {"keys": {"m other": "deleted"}}),
        ("scuttled ls", "k\n", "k\tv\n"),
        ("scuttled ls", "k\n", "k\nl\n"),
        ("scuttled ls -l", "k\tv\n", "k\ttext\tv\n"),
        ("scuttled get k", "a\tb", "a\tb\tc"),
        ("scuttled get", '{"a":1}', '{"a":1,"b":2}'),
        ("scuttled export --tsv", "k\tv\n", "k\tv\ttext\n"),
        ("scuttled -j get k", '{"value":{"a":1}}\n', '{"value":{"a":1,"b":2}}\n'),
        ("scuttled -j ls", '{"ok":1}\n', '{"ok":true}\n'),
        ("scuttled -j ls", '{"key":"k","rev":null}\n', '{"key":"k"}\n'),
        ("~ scuttled -j peers", '{"rtt":null}\n', '{"lag":0}\n'),
        ("~ scuttled -j peers", '{"links":[{"lag":0}]}\n', '{"links":[{"lag":"0"}]}\n'),
        ("~ scuttled peers", "a\tup\t3\n", "a\tup\n"),
        ("http GET /metrics", {"metrics": {"up": {"peer": "label"}}}, {"metrics": {"up": {}}}),
    ],
)
def test_what_a_program_would_notice_is_a_difference(command, old, new):
    assert len(differences(command, old, new)) == 1


def test_an_interface_may_offer_more_and_require_less():
    less = {"options": {"-a": True}, "required": ["1", "2"]}
    more = {"options": {"-a": True, "-b": True}, "required": ["1"]}
    assert list(compare.lost("get", less, more)) == []
    assert list(compare.lost("get", more, less)) == [
        "get options -b: is gone",
        'get required: was ["1"], is ["1", "2"]',
    ]


def test_a_correction_needs_its_difference_and_its_sentence_in_the_changelog():
    changelog = "- `get` no longer wraps\n  a JSON string.\n"
    listed = [{"changelog": "`get` no longer wraps a JSON string.", "differences": "one\n"}]
    assert compare.judge(["one"], listed, changelog) == []
    assert compare.judge(["one", "two"], listed, changelog) == ["two"]
    assert compare.judge([], listed, changelog) == ["accepted, but not found: one"]
    assert len(compare.judge(["one"], listed, "- Other changes.")) == 1


def test_names_are_compared_wherever_they_are_defined(tmp_path):
    pytest.importorskip("griffe")
    from releases import names

    def package(module, source):
        folder = tmp_path / module / "scuttled"
        folder.mkdir(parents=True)
        (folder / "__init__.py").write_text(f"from scuttled.{module} import Map\nlimit = 1")
        (folder / f"{module}.py").write_text(f"class Map:\n{source}\nclass {module.title()}: ...")
        return names.load(folder.parent)

    old = package("old", "    def get(self, key): ...\n    def drop(self): ...")
    new = package("new", "    def get(self, name, default=None): ...")
    assert sorted(
        names.breaks(old, new, {"scuttled": ["Map", "limit"]}, {"scuttled": ["Map"]})
    ) == [
        "python: Map.drop: Public object was removed",
        "python: Map.get(key): Parameter was removed",
        "python: Map.get(name): Parameter was added as required",
        "python: scuttled.limit: is not in __all__",
    ]


@pytest.mark.parametrize(
    ("bases", "found"), [("Base", []), ("", ["python: Map: Base class was removed"])]
)
def test_a_base_class_may_move_to_another_module_but_not_go(tmp_path, bases, found):
    pytest.importorskip("griffe")
    from releases import names

    for version, module, parents in (("old", "here", "Base"), ("new", "there", bases)):
        (package := tmp_path / version / "scuttled").mkdir(parents=True)
        (package / f"{module}.py").write_text("class Base: ...")
        text = f"from scuttled.{module} import Base\nclass Map({parents}): ..."
        (package / "__init__.py").write_text(text)
    old, new = (names.load(tmp_path / version) for version in ("old", "new"))
    assert list(names.breaks(old, new, {"scuttled": ["Map"]}, {"scuttled": ["Map"]})) == found
