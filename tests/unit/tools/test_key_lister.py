"""Many patterns give what the daemon gives for each, and cost few scans of the model."""

from functools import partial

import pytest

from scuttled.client.client import Client
from scuttled.errors import DataError, UsageError
from scuttled.tools.key_lister import SCANS_MAX, KeyLister, scan

KEYS = (
    "a",
    "a/",
    "a/b",
    "a/b/c",
    "a/é",
    "a/z",
    "a0",
    "a*/b",
    "a\\/b",
    "a\\b",
    "é/1",
    "b/\U0001f600",
)
PATTERNS = (
    *("a/b/", "a/b", "a/?", "a/??", "a/*", "a/", r"a\/", "a", "a*", r"a\*/", r"a\\/", r"a\b"),
    *("*/b", "é/", "b/", "none/", "zzz", ""),
)


@pytest.fixture
def client(daemon):
    for key in KEYS:
        daemon.put(key, key.encode())
    with Client.connect([daemon.path]) as client:
        yield client


@pytest.fixture
def lister(client):
    """A lister that has used up its scans, all below a/b/."""
    lister = KeyLister(partial(scan, client, "default", True))
    for number in range(SCANS_MAX + 1):
        lister.items(f"a/b/{number}/")
    return lister


def test_the_copy_answers_as_the_daemon_does(client, lister):
    for pattern in PATTERNS * 2:
        assert lister.items(pattern) == client.items(pattern), pattern


def test_only_the_common_folder_is_fetched(daemon, lister):
    assert daemon.asked("list")[-1]["pattern"] == "a/b/*"


def test_an_invalid_pattern_is_still_an_error(lister):
    for pattern in ("a/b/" + "k" * 5000, "a/b/\ud800"):
        with pytest.raises((DataError, UsageError)):
            lister.items(pattern)


@pytest.mark.parametrize("options", [["--dry-run"], ["--dry-run", "--prefix"]])
def test_del_does_not_scan_the_model_for_each_argument(scuttled, daemon, options):
    keys = [f"k/{number:02}" for number in range(60)]
    for key in keys:
        daemon.put(key, b"")
    assert scuttled("del", *options, *keys[:50]).out.decode().split() == keys[:50]
    assert len(daemon.asked("list")) == SCANS_MAX + 1
