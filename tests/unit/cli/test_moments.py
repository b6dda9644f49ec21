"""The forms of `undo --to` and `history --since`."""

import time
from datetime import datetime

import pytest

from scuttled.cli import moments
from scuttled.cli.moments import TICKS_PER_MS, parse_moment
from scuttled.core.replica import update
from scuttled.errors import UsageError


def ms(text):
    return round(datetime.fromisoformat(text).timestamp() * 1000)


@pytest.fixture(autouse=True)
def noon_in_berlin(monkeypatch):
    """The day after the end of summer time."""
    monkeypatch.setattr(moments, "now_ms", lambda: ms("2026-10-25T12:00+01:00"))
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("5m", "2026-10-25T11:55+01:00"),
        ("1h 30m ago", "2026-10-25T10:30+01:00"),
        ("9:05", "2026-10-25T09:05+01:00"),
        (" 10:02:11.120\u00a0", "2026-10-25T10:02:11.120+01:00"),
        ("12:30", "2026-10-25T12:30+01:00"),
        ("23:00", "2026-10-24T23:00+02:00"),
        ("10:00Z", "2026-10-25T10:00Z"),
        ("2026-07-01", "2026-07-01T00:00+02:00"),
        ("2026-07-01 10:00", "2026-07-01T10:00+02:00"),
        ("2026-07-01t10:00:00.5z", "2026-07-01T10:00:00.5Z"),
        ("2026-07-01T10", "2026-07-01T10:00+02:00"),
        ("2026-07-01T103015,5-0500", "2026-07-01T10:30:15.5-05:00"),
        ("2026-07-01 10:30:15 +0100", "2026-07-01T10:30:15+01:00"),
        ("1790000000123", "2026-09-21T14:13:20.123Z"),
    ],
)
def test_a_time_ends_just_before_its_millisecond(text, expected):
    assert parse_moment(text) == ms(expected) * TICKS_PER_MS - 1


@pytest.mark.parametrize("within", [0, 1, 2, 2049, 4095])
@pytest.mark.parametrize("when", ["02:30+02:00", "02:30+01:00", "11:00+01:00", "18:00+01:00"])
def test_the_printed_time_of_a_change_is_the_moment_before_it(when, within):
    change = ms(f"2026-10-25T{when}") * TICKS_PER_MS + within
    assert parse_moment(moments.format_change(change, change - 1)) == change - 1


def test_a_revision_includes_its_own_write():
    assert TICKS_PER_MS == update.TICKS_PER_MS
    assert parse_moment("7363025907576832.ffdd69fecf92809e.1") == 7363025907576832


@pytest.mark.parametrize(
    "text", ["5", "1790000000", "25:00", "24.12.2026", "12/24", "2026-13-01", "…5907576832.ffdd"]
)
def test_an_ambiguous_or_invalid_moment_is_refused(text):
    with pytest.raises(UsageError, match="is not a moment"):
        parse_moment(text)


@pytest.mark.parametrize(
    "text",
    [
        *(f"2026-07-01 {time}" for time in ("10.30", "10,30", "10:30.5", "1030.5", "10-15")),
        *("10:30.5", "10:30:15:20", "2026-07-01+02:00", "2026-07-01-02:00"),
        *("202607011030", "20260701103000"),
    ],
)
def test_what_python_would_misread_is_refused(text):
    with pytest.raises(UsageError, match="is not a moment"):
        parse_moment(text)


@pytest.mark.parametrize("text", ["02:30", "2026-10-25 02:30", "2026-03-29T02:30"])
def test_a_local_time_that_occurs_twice_or_never_needs_a_zone(text):
    with pytest.raises(UsageError, match=r"T02:30:00\+0[12]00 or 2026"):
        parse_moment(text)
