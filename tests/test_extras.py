"""The extras of pyproject.toml agree with `all`, the container image and the manual."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
EXTRAS = PROJECT["optional-dependencies"]
FEATURES = EXTRAS.keys() - {"all", "standard", "test", "dev"}


def features_of(names):
    """Return the features that extras such as "standard,plot" install."""
    found = set(names.split(","))
    for name in found - FEATURES:
        (requirement,) = EXTRAS[name]
        found |= features_of(requirement.removeprefix("scuttled[").removesuffix("]"))
    return found & FEATURES


def test_all_has_every_feature():
    assert features_of("all") == FEATURES


def test_standard_has_every_feature_except_plot():
    assert features_of("standard") == FEATURES - {"plot"}


def test_the_image_has_the_standard_features():
    text = (ROOT / "config" / "Containerfile").read_text("utf-8")
    (names,) = re.findall(r"(?m)^ARG EXTRAS=(.*)", text)
    assert features_of(names) == features_of("standard")


def test_the_manual_lists_every_extra_with_its_packages():
    page = (ROOT / "scuttled" / "docs" / "reference/operations.md").read_text("utf-8")
    section = page.partition("\n## Extras\n")[2].partition("\n## ")[0]
    listed = dict(re.findall(r"(?m)^\| `(\w+)` \|.*\| (.*) \|$", section))
    assert listed == {
        name: ", ".join(line.partition(">=")[0] for line in EXTRAS[name]) for name in FEATURES
    }
