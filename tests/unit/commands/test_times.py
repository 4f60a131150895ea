"""Times, durations, rates and words on the command line: as people write them, and as the product prints them."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import click
import pytest
from jinja2.filters import do_filesizeformat

from relay.cli import COMMANDS, cli
from relay.commands import options
from relay.commands.options import duration, future_moment, header, moment
from relay.commands.output import age
from relay.config.rate_limits import format_rate, parse_rate
from relay.dashboard import formats
from relay.runtime.terminal import timestamp
from sinks.quantities import about_duration, about_size, format_duration, format_size, parse_size

NOON = datetime(2026, 12, 1, 12, tzinfo=UTC)


def command_at(*words: str) -> click.Command:
    command: Any = cli
    for word in words:
        command = command.get_command(click.Context(command), word)
    return command


def value_of(path: str, option: str, text: str) -> Any:
    """What the command `path` makes of `text` for one of its options or arguments."""
    command = command_at(*path.split())
    [param] = [param for param in command.params if option in param.opts]
    with click.Context(command, info_name=command.name) as context:
        return param.type.convert(text, param, context)


def time_options() -> Iterator[tuple[str, str]]:
    for name in COMMANDS:
        inner = getattr(command_at(name), "commands", None)
        for path in [f"{name} {word}" for word in inner] if inner else [name]:
            for param in command_at(*path.split()).params:
                if getattr(param.type, "func", None) in (duration, moment, future_moment):
                    yield path, param.opts[0]


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-01T12:00:00Z",
        "2026-12-01t12:00:00z",
        " 2026-12-01 12:00:00Z\r\n",
        "2026-12-01 12:00 UTC",
        "2026/12/01 12:00:00 GMT",
        "2026-12-01 13:00:00.000+01",
        "2026-12-01 13:00:00 +0100",
        "2026-12-01 07:00 America/New_York",
        "20261201T120000Z",
        "Tue, 01 Dec 2026 12:00:00 GMT",
        "Tue 01 Dec 2026 12:00:00 PM UTC",
        "Tue 01 Dec 2026 01:00:00 PM +0100",
        "Tue Dec  1 12:00:00 UTC 2026",
        f"@{NOON.timestamp():.0f}",
    ],
)
def test_a_time_with_its_zone(text: str) -> None:
    assert moment(text) == future_moment(text) == NOON


def test_a_day_begins_at_midnight() -> None:
    assert moment("2026-12-01") == moment("2026/12/01") == datetime(2026, 12, 1, tzinfo=UTC)
    assert moment("2026-12-01 Europe/Berlin") == datetime(2026, 11, 30, 23, tzinfo=UTC)
    before, today = datetime.now(UTC), moment("Today")
    assert today.timetz().isoformat() == "00:00:00+00:00"
    assert today.date() in (before.date(), datetime.now(UTC).date())


def test_a_distance_from_now() -> None:
    assert moment("now") == future_moment("NOW") == timedelta(0)
    assert {moment(text) for text in ("2hours", "2 h ago", "-2h", "now-2h", "now - 2 hours")} == {timedelta(hours=2)}
    assert {future_moment(text) for text in ("2h", "in 2 h", "+2h", "now+2h", "2h from now")} == {timedelta(hours=2)}


@pytest.mark.parametrize(
    ("parse", "text", "cause"),
    [
        (moment, "in 2h", "a time in the past"),
        (future_moment, "2h ago", "a time in the future"),
        (moment, "2026-12-01 12:00", "a time with its zone"),
        (moment, "12:00:00", "time of day.* zone.* duration"),
        (moment, "01/02/2026", "a time such as 2026-01-31T"),
        (moment, "2026-02-30", "a time such as"),
        (moment, "Tue, 01 Dec 2026 12:00:00 CST", "a time such as"),
        (moment, "2026-12-01 12:00 Mars/Olympus", "a time zone that this machine knows"),
        (moment, "2026-10-25 02:30 Europe/Berlin", r"02:30:00\+02:00 or .*02:30:00\+01:00"),
        (moment, "1796126400", "for Unix time, @1796126400"),
        (moment, "2026120112", "a time such as"),
        (moment, "6 months", "without months"),
        (future_moment, "0:00Z", r"a date as well: .* \(today\) or "),
        (moment, "9" * 100_000, 'got "9{99}…"$'),
    ],
    ids=lambda value: str(getattr(value, "__name__", value))[:30],
)
def test_a_refused_time_names_the_cause(parse: Any, text: str, cause: str) -> None:
    with pytest.raises(click.BadParameter, match=cause):
        parse(text)


def test_a_time_of_day_is_todays() -> None:
    time = moment("00:00:00 UTC")
    assert time.timetz().isoformat() == "00:00:00+00:00"
    now = datetime.now(UTC)
    assert now - timedelta(hours=25) < time <= now


@pytest.mark.parametrize("seconds", [0, 1, 90, 5_400, 172_800, 604_800, 2_000 * 86_400])
def test_every_printed_duration_is_read_back(seconds: int) -> None:
    for printed in (format_duration, about_duration, age, formats.span, "{:,} s".format):
        assert duration(printed(seconds)) == seconds
    assert duration(str(timedelta(seconds=seconds))) == seconds


def test_every_printed_time_is_read_back() -> None:
    for text in (timestamp(NOON), NOON.isoformat(), str(NOON), NOON.isoformat(timespec="milliseconds")):
        assert moment(text) == NOON
    assert moment(formats.since(datetime.now(UTC) - timedelta(days=3))) == timedelta(days=3)
    assert future_moment(formats.since(datetime.now(UTC) + timedelta(days=3))) == timedelta(days=3)


@pytest.mark.parametrize("size", [1, 900, 1_536, 1_234_567, 2**30])
def test_every_printed_size_is_read_back(size: int) -> None:
    for text in (format_size(size), about_size(size), do_filesizeformat(size, True)):
        assert parse_size(text) == pytest.approx(size, rel=0.05)


@pytest.mark.parametrize(
    ("text", "rate"),
    [
        *[(text, 500) for text in ("500/sec", "500 / second", "500 per second", "500 msg/s", "500rps", "+500/s")],
        *[(text, 0.5) for text in ("30/min", "30/M", "1,800/hour", "5/10 s", "45/1m30s", format_rate(0.5))],
        ("1.5k/s", 1_500),
    ],
)
def test_rates(text: str, rate: float) -> None:
    assert value_of("replay", "--rate", text) == parse_rate(text) == rate


@pytest.mark.parametrize(("path", "option"), list(time_options()))
def test_only_commands_that_change_nothing_take_an_ambiguous_value(path: str, option: str) -> None:
    if path.rsplit(maxsplit=1)[-1] in options.READING_COMMANDS:
        assert value_of(path, option, "6M") == value_of(path, option, "6m")
        assert value_of(path, option, "20260701") == value_of(path, option, "20260701s")
        return
    year = datetime.now(UTC).year
    for text, readings in {
        "6M": "6 minutes .* 6 months",
        "20260701": "20,260,701 seconds .* 2026-07-01",
        f"{year}07": f"seconds .* {year}-07-01",
        f"{year}": f"seconds .* {year}-01-01",
    }.items():
        with pytest.raises(click.BadParameter, match=readings):
            value_of(path, option, text)
    assert value_of(path, option, "3600") == value_of(path, option, "1h")


@pytest.mark.parametrize(("path", "option"), [("dead discard", "--until"), ("messages cancel", "--older-than")])
@pytest.mark.parametrize(
    ("text", "readings"), [("6M", "6 minutes .* 6 months"), ("7", "7 seconds .* 7 days"), ("yesterday", "00:00 .* 24h")]
)
def test_commands_that_delete_name_both_readings(path: str, option: str, text: str, readings: str) -> None:
    with pytest.raises(click.BadParameter, match=readings):
        command_at(*path.split()).make_context(path, [option, text, "--yes"])


def test_options_that_schedule_count_forwards() -> None:
    for path, option in [("publish", "--run-at"), ("enqueue", "--expires-at"), ("messages delay", "--until")]:
        assert value_of(path, option, "in 30 s") == value_of(path, option, "30") == timedelta(seconds=30)


def test_a_share_may_have_its_percent_sign() -> None:
    assert {value_of("cutover set", "share", text) for text in ("50", "50%", "50 %")} == {50}
    for wrong in ("0.5", "101%", "%"):
        with pytest.raises(click.BadParameter):
            value_of("cutover set", "share", wrong)


def test_words_in_any_case_and_their_synonyms() -> None:
    states = [value_of("messages list", "--state", text) for text in ("scheduled", "Later", "ready", "Behind a key")]
    assert states == ["later", "later", "due", "keys"]
    assert value_of("enqueue", "--on-duplicate", "Replace") == "replace"
    with pytest.raises(click.BadParameter, match="retrying"):
        value_of("messages list", "--state", "dead")


@pytest.mark.parametrize("depth", [101, 5_000, 60_000])
def test_a_header_has_at_most_100_levels(depth: int) -> None:
    assert header("a:=" + "[" * 100 + "]" * 100)[0] == "a"
    with pytest.raises(click.BadParameter, match="at most 100 levels"):
        header("a:=" + "[" * depth + "]" * depth)
