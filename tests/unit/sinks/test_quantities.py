"""Durations and sizes, written and read."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sinks.quantities import LARGEST, LONGEST, ambiguity, format_duration, format_size, parse_duration, parse_size


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("500ms", 0.5),
        ("30s", 30.0),
        ("10m", 600.0),
        ("1h", 3_600.0),
        ("7d", 604_800.0),
        ("1.5H", 5_400.0),
        (" 2 s ", 2.0),
        ("30", 30.0),
        (30, 30.0),
        (0.25, 0.25),
        (0, 0.0),
        ("3650d", float(LONGEST)),
        ("6M", 360.0),
        ("20260701", 20_260_701.0),
        *[(text, 7_200.0) for text in ("2hours", "2 Hrs", "2\N{NO-BREAK SPACE}h", "2h\r\n", "2.hours", "7,200 s")],
        *[(text, 5_400.0) for text in ("90min", "90 min", "1h30m", "1h 30min", "1 hour, 30 minutes", "1h30m0s")],
        *[(text, 5_400.0) for text in ("1 hour and 30 minutes", "1H30M", "PT1H30M", "1:30:00", "5_400")],
        *[(text, 604_800.0) for text in ("7 days", "1w", "1 week", "P7D", "7 days, 0:00:00")],
        (".5s", 0.5),
        ("1s500ms", 1.5),
        ("250us", 0.00025),
        ("1y", 365 * 86_400.0),
    ],
)
def test_durations(text: object, seconds: float) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize(
    "wrong",
    [
        *["", "s", "-1s", "1e3s", "٣s", -1, math.nan, math.inf, True, None, [1], "P", "-PT1H", "9" * 2_000_000],
        *["1,5h", "0,500s", "1h30", "1:30", "30m1h", "1h1h", "1 5s", "1.2.3s", "1h x", "1h 1:30:00"],
    ],
    ids=lambda value: repr(value)[:20],
)
def test_what_is_no_duration(wrong: object) -> None:
    with pytest.raises(ValueError, match="a duration such as"):
        parse_duration(wrong)


@pytest.mark.parametrize("wrong", ["6mo", "6 months", "1 Month", "2 mons", "1.month", "P6M", "P1Y6M", "1y6m"])
def test_months_are_refused_by_name(wrong: str) -> None:
    with pytest.raises(ValueError, match="without months"):
        parse_duration(wrong)


@pytest.mark.parametrize(
    ("value", "readings"),
    [
        ("6M", '"6M" means 6 minutes (write 6m), not 6 months (write 180d)'),
        ("1 M", '"1 M" means 1 minute (write 1m), not 1 month (write 30d)'),
        (7, '"7" means 7 seconds (write 7s), not 7 days (write 7d)'),
        ("20260701", '"20260701" means 20,260,701 seconds (write 20260701s), not a date (write 2026-07-01)'),
        ("31072026", '"31072026" means 31,072,026 seconds (write 31072026s), not a date (write 2026-07-31)'),
        *[(clear, None) for clear in ("6m", "6MIN", "1H6M", "7d", "7s", 0, 86_400, "31536000", "soon", None, True)],
    ],
)
def test_both_readings_of_an_ambiguous_duration(value: object, readings: str | None) -> None:
    assert ambiguity(value) == readings


@pytest.mark.parametrize("wrong", ["3651d", 10**500, 1e300, "9" * 400])
def test_a_duration_that_is_too_long(wrong: object) -> None:
    with pytest.raises(ValueError, match="at most 10 years"):
        parse_duration(wrong)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *[("256KiB", 262_144), ("1.5kib", 1_536), ("77", 77), ("1 B", 1), (77, 77), ("1.1 KiB", 1_126)],
        *[(text, 4_194_304) for text in ("4MiB", "4Mi", "4.0 MiB", "4,194,304", "4194304 bytes", "4096Ki")],
        *[(text, 1_000_000) for text in ("1MB", "1M", "1000 kB", "1000k", "1 megabyte")],
    ],
)
def test_sizes(text: object, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("wrong", ["", "MiB", "4XB", "1,5MB", "-1", math.nan, True, None])
def test_what_is_no_size(wrong: object) -> None:
    with pytest.raises(ValueError, match="a size such as"):
        parse_size(wrong)


@pytest.mark.parametrize("wrong", [0, "0MB", 1.5, "0.5B", "2GiB", 10**500])
def test_a_size_that_is_out_of_bounds(wrong: object) -> None:
    with pytest.raises(ValueError, match="a size of 1 to 2147483647 whole bytes"):
        parse_size(wrong)


@given(st.floats(min_value=0, max_value=LONGEST))
def test_every_duration_is_read_back_as_it_was(seconds: float) -> None:
    assert parse_duration(format_duration(seconds)) == seconds


@given(st.integers(min_value=1, max_value=LARGEST))
def test_every_size_is_read_back_as_it_was(size: int) -> None:
    assert parse_size(format_size(size)) == size


def test_the_shortest_spelling() -> None:
    assert [format_duration(s) for s in (0.25, 30.0, 600.0, 3_600.0, 86_400.0)] == [
        *("250ms", "30s", "10m", "1h", "1d")
    ]
    assert [format_size(s) for s in (1, 262_144, 4_194_304, 1_000_000)] == ["1B", "256KiB", "4MiB", "1MB"]
