"""Cron expressions, time zones and messages of schedules, as people write them."""

from __future__ import annotations

import json
import zoneinfo
from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile

import pytest

from relay.admin.schedules import ScheduleRow
from relay.config.cron import Timetable, expression
from relay.config.effective import load_effective
from relay.config.load import load, load_usable
from relay.config.zones import zone_name
from relay.errors import ConfigError
from relay.maintenance.ticks import due_ticks

BASE = """
database = { url = "postgresql://localhost/app" }
sinks = { main = { type = "memory" } }
routes = [{ kind = "shop.*", sink = "main" }]
"""


def at(text):
    return datetime.fromisoformat(text).astimezone(UTC)


@pytest.fixture
def file(tmp_path):
    def write(text="", cron="@daily", kind="shop.report"):
        table = f'[schedules.report]\ncron = "{cron}"\nkind = "{kind}"\n'
        (tmp_path / "relay.toml").write_text(f"{BASE}{table}{text}", encoding="utf-8")
        return tmp_path / "relay.toml"

    return write


@pytest.mark.parametrize(
    ("written", "clean"),
    [
        ("@daily", "0 0 * * *"),
        (" @Weekly\n", "0 0 * * 0"),
        ("  30\t2  *\N{NO-BREAK SPACE}* * ", "30 2 * * *"),
        ("0 9 * * mon-fri", "0 9 * * MON-FRI"),
        ("0 9 * January,sept Monday, Tues , thursday", "0 9 * JAN,SEP MON,TUE,THU"),
        ("0 9 * * Sat-Sun", "0 9 * * SAT-7"),
        ("0 9 * * SUN-SUN", "0 9 * * SUN-SUN"),
        ("0 9 ? * 1", "0 9 * * 1"),
        ("0 0 12 * * ?", "0 0 12 * * *"),
        ("0 0 12 ? * MON#2", "0 0 12 * * MON#2"),
        ("0 0 9 * * Fri-Sun", "0 0 9 * * FRI,SAT,SUN"),
        ("*/60 * * * *", "*/60 * * * *"),
        ("0 0 29 2 *", "0 0 29 2 *"),
    ],
)
def test_an_expression_as_people_write_it(written, clean):
    assert expression(written) == clean
    assert expression(clean) == clean


@pytest.mark.parametrize(
    ("written", "cause"),
    [
        ("", "five fields"),
        ("* * * *", "five fields"),
        ("@reboot", "@hourly"),
        ("0 0 12 * * ? 2027", "* for the year"),
        ("60 * * * *", "a minute from 0 to 59 in field 1 of 5"),
        ("0 24 * * *", "an hour from 0 to 23 in field 2 of 5"),
        ("0 22-2 * * *", "rising range"),
        ("0 0 0 * *", "a day of the month"),
        ("0 0 * * Mondays", "a day of the week"),
        ("*/0 * * * *", "a minute"),
        ("*/90 * * * *", "a step of at most 60 in field 1"),
        ("0 0 30 2 *", "never occur"),
        ("0 0 31 4,6 *", "never occur"),
        ("0 0 */20 * 1L", "never occur"),
        # Procrastinate's seconds, and Quartz's Monday, which is Spring's Tuesday.
        ("* * * * * */5", "the second as the first"),
        ("0 0 12 ? * 2", "by name"),
    ],
)
def test_a_wrong_expression_is_refused_with_its_cause(file, written, cause):
    with pytest.raises(ConfigError) as refused:
        load(file(cron=written), {})
    [problem] = refused.value.problems
    assert "schedules.report.cron" in problem
    assert cause in problem


def test_a_zone_as_people_write_it():
    written = ("europe/berlin", "utc", " America/New York ", "Etc/GMT-1")
    assert [*map(zone_name, written)] == ["Europe/Berlin", "UTC", "America/New_York", "Etc/GMT-1"]


@pytest.mark.parametrize(
    ("written", "hint"),
    [
        ("Tokyo", "Asia/Tokyo"),
        ("Europe/Pariss", "Europe/Paris"),
        ("UTC+2", "IANA"),
        ("localtime", "IANA"),
        ("", "IANA"),
    ],
)
def test_a_wrong_zone_is_refused_with_a_hint(file, written, hint):
    with pytest.raises(ConfigError, match=f"schedules.report.timezone: .*{hint}"):
        load(file(f'timezone = "{written}"'), {})


def test_zones_are_known_on_a_system_without_any():
    zoneinfo.reset_tzpath([])
    try:
        assert "Europe/Berlin" in zoneinfo.available_timezones()
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    ("cron", "start", "ticks"),
    [
        ("30 2 * * *", "2027-03-27T12:00+01", ["28 03:00:00+0200", "29 02:30:00+0200"]),
        ("15 30 2 * * *", "2027-03-27T12:00+01", ["28 03:00:15+0200", "29 02:30:15+0200"]),
        ("0,30 2,3 * * *", "2027-03-27T12:00+01", ["28 03:00:00+0200", "28 03:30:00+0200", "29 02:00:00+0200"]),
        ("30 * * * *", "2027-03-28T01:00+01", ["28 01:30:00+0100", "28 03:30:00+0200"]),
        ("30 2 * * *", "2027-10-30T12:00+02", ["31 02:30:00+0200", "01 02:30:00+0100"]),
        ("15 30 2 * * *", "2027-10-30T12:00+02", ["31 02:30:15+0200", "01 02:30:15+0100"]),
        ("30 2 * * *", "2027-10-31T02:10+01", ["01 02:30:00+0100"]),
        ("30 * * * *", "2027-10-31T02:00+02", ["31 02:30:00+0200", "31 02:30:00+0100", "31 03:30:00+0100"]),
    ],
)
def test_ticks_at_a_change_of_daylight_saving_time(cron, start, ticks):
    timetable = Timetable(cron, "Europe/Berlin")
    found = islice(timetable.after(at(start)), len(ticks))
    assert [f"{tick.astimezone(timetable.zone):%d %H:%M:%S%z}" for tick in found] == ticks


@pytest.mark.parametrize("cron", ["30 2 * * *", "0 0 * * *", "10,40 15,45 0-3,23 * * *", "*/20 * * * *", "0 */2 * * *"])
@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Europe/Berlin", "2025-03-29"),
        ("Europe/Berlin", "2025-10-25"),
        ("America/Santiago", "2025-04-05"),  # These two change at midnight.
        ("America/Santiago", "2025-09-06"),
        ("Australia/Lord_Howe", "2025-04-04"),  # These two change by half an hour.
        ("Australia/Lord_Howe", "2025-10-03"),
    ],
)
def test_the_ticks_do_not_depend_on_when_a_relay_looks(cron, zone, day):
    timetable, start = Timetable(cron, zone), at(f"{day}T00:00Z")
    ticks = list(takewhile(lambda tick: tick < start + timedelta(days=4), timetable.after(start)))
    for now in (start + timedelta(minutes=minutes, seconds=20.5) for minutes in range(0, 2 * 24 * 60, 15)):
        assert next(timetable.after(now)) == min(tick for tick in ticks if tick > now)


@pytest.mark.parametrize(
    ("cron", "first", "now", "ticks"),
    [
        ("0 3 * * *", "2027-01-05T03:00Z", "2027-01-05T03:00Z", ["2027-01-05T03:00Z"]),
        ("0 3 * * *", "2027-01-05T03:00Z", "2027-01-09T02:59Z", ["2027-01-08T03:00Z"]),
        ("* * * * *", "2027-01-05T03:00Z", "2027-01-05T09:10:30Z", ["2027-01-05T09:10Z"]),
        ("*/20 * * * * *", "2027-01-05T03:00Z", "2027-01-05T03:00:25Z", ["2027-01-05T03:00Z", "2027-01-05T03:00:20Z"]),
        ("* * * * JAN *", "2020-01-01T00:00Z", "2027-06-01T00:00Z", ["2027-01-31T23:59:59Z"]),
    ],
)
def test_of_missed_ticks_only_the_latest_is_written(cron, first, now, ticks):
    assert due_ticks(Timetable(cron, "UTC"), at(first), at(now)) == [*map(at, ticks)]


@pytest.mark.parametrize(
    ("line", "payload"),
    [
        ("", {}),
        ("payload = [42, 'é']", [42, "é"]),
        ("payload = 'text'", "text"),
        ("""payload = '{"until": null}'""", {"until": None}),
        ("payload = { path = 'C:\\u0000' }", {"path": "C:\\u0000"}),
        (
            "payload = { day = 2027-01-05, times = [07:30:00, 2027-01-05 07:30:00, 2027-01-05T07:30:00Z] }",
            {"day": "2027-01-05", "times": ["07:30:00", "2027-01-05T07:30:00", "2027-01-05T07:30:00+00:00"]},
        ),
    ],
)
def test_a_payload_becomes_json(file, line, payload):
    assert json.loads(ScheduleRow.of("report", load(file(line), {}).schedules["report"]).payload) == payload
    assert "schedules.report.cron" in [one.key for one in load_effective(file(line), {})]


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ("payload = { limit = inf }", "payload"),
        ("payload = \"{'a': 1}\"", "payload"),
        ("""payload = '["\\ud800"]'""", "payload"),
        ('headers = { a = "\\u0000" }', "headers"),
        ('on_duplicate = "keep"', "on_duplicate"),
        (f'dedupe_key = "{"é" * 513}"', "dedupe_key"),
        ('sink = "mian"', "sink"),
        ('time_zone = "UTC"', "time_zone"),
        ("expires_after = 0", "expires_after"),
    ],
)
def test_a_wrong_message_is_refused_but_stops_no_relay(file, line, key):
    with pytest.raises(ConfigError) as refused:
        load(file(line), {})
    assert [problem.split(": ")[1] for problem in refused.value.problems] == [f"schedules.report.{key}"]
    assert list(load_usable(file(line), {}).sinks) == ["main"]


def test_a_kind_without_a_route_gets_a_warning(file):
    [warning] = load(file(kind="other"), {}).sources.warnings
    assert "schedules.report.kind" in warning
    assert load(file('sink = "main"', kind="other"), {}).sources.warnings == []


def test_variables_change_and_add_schedules(file):
    env = {
        "RELAY_SCHEDULES__REPORT__CRON": "5 4 * * *",
        "RELAY_SCHEDULES__SWEEP__CRON": "@hourly",
        "RELAY_SCHEDULES__SWEEP__KIND": "shop.sweep",
    }
    assert {name: one.cron for name, one in load(file(), env).schedules.items()} == {
        "report": "5 4 * * *",
        "sweep": "0 * * * *",
    }
