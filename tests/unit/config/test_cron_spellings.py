"""Other products' spellings of a timetable, and the schedules to which a check objects."""

import json
import shutil
import subprocess
import sys
import zoneinfo
from datetime import UTC, datetime
from importlib.resources import files
from itertools import islice

import pytest

from relay.config import zones
from relay.config.cron import Timetable, expression
from relay.config.load import load
from relay.config.schedule_checks import objections
from relay.errors import ConfigError

SYSTEMD = {
    "Mon..Fri 09:00": "0 9 * * MON-FRI",
    "Sat,Sun *-*-* 10:30:15": "15 30 10 * * SAT,SUN",
    "*-*-01 04:00:00": "0 4 1 * *",
    "*:0/15": "0/15 * * * *",
    "*-01,07-01": "0 0 1 1,7 *",
    "08..17:00": "0 8-17 * * *",
    "*-*~01 23:00": "0 23 L * *",
    "Mon *-*-01..07 06:00": "0 6 * * MON#1",
    "Fri *-*~07/1 18:00": "0 18 * * 5L",
    "quarterly": "0 0 1 1,4,7,10 *",
}
JOBS = """
from relay.jobs import job
raise SystemExit("it was imported")

@job
def report(day, format="pdf"): ...

@job(queue="ordered")
def sync(**anything): ...
"""


def settings(sinks=None, **keys):
    return load(
        None,
        {
            "RELAY_DATABASE_URL": "postgresql://localhost/app",
            "RELAY_SINKS": json.dumps(sinks or {"main": {"type": "memory"}}),
            "RELAY_ROUTES": json.dumps([{"kind": "*", "sink": "main"}]),
            "RELAY_SCHEDULES": json.dumps({"one": {"cron": "@daily", "kind": "report", **keys}}),
        },
        brokers=False,
    )


@pytest.mark.parametrize(
    ("written", "ours"),
    {
        "cron(0 12 * * ? *)": "0 12 * * *",
        "cron(15 10 ? * 2-6 *)": "15 10 * * MON-FRI",
        "cron(0 8 ? * 1,7 *)": "0 8 * * SUN,SAT",
        "cron(15 10 ? * 6L 2020-2199)": "15 10 * * 5L",
        "cron(0 9 ? * 3#2 *)": "0 9 * * TUE#2",
        "cron(0 9 ? * L *)": "0 9 * * SAT",
        "cron(0 9 ? * */2 *)": "0 9 * * SUN,TUE,THU,SAT",
        "cron(0/30 20-2 ? * FRI-MON *)": "0/30 20-23,0-2 * * FRI,SAT,SUN,MON",
        "0 12 L * ? *": "0 12 L * *",
        "0 15 10 ? * 2 *": "15 10 * * MON",
        "30 15 10 * * ? *": "30 15 10 * * *",
        "rate(1 minute)": "* * * * *",
        "rate(6 hours)": "0 */6 * * *",
        "rate(1 day)": "0 0 * * *",
        "@every 5m": "*/5 * * * *",
        "@every 1h0m0s": "0 * * * *",
        "@every 10s": "*/10 * * * * *",
        "@midnight": "0 0 * * *",
        "every 15 minutes": "*/15 * * * *",
        "every hour": "0 * * * *",
        "Every day at 9am": "0 9 * * *",
        "daily at 12:30 am": "30 0 * * *",
        "weekdays at 17:05": "5 17 * * MON-FRI",
        "every Monday and Thursday at noon": "0 12 * * MON,THU",
        "Tuesdays at 5pm": "0 17 * * TUE",
        "every hour at minute 12": "12 * * * *",
        "every 6 hours at minute 05": "5 */6 * * *",
        "at 6am every Monday": "0 6 * * MON",
        "at 5:30 pm every day": "30 17 * * *",
        "at noon on weekdays": "0 12 * * MON-FRI",
        "OnCalendar=weekly": "0 0 * * MON",
        **SYSTEMD,
    }.items(),
)
def test_an_unambiguous_spelling_is_stored_as_ours(written, ours):
    assert settings(cron=written).schedules["one"].cron == ours == expression(ours)


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="it needs systemd")
@pytest.mark.parametrize("event", SYSTEMD)
def test_systemd_has_the_same_times(event):
    argv = ["systemd-analyze", "calendar", "--iterations=20", "--base-time=2027-01-01 00:00:00", event]
    lines = subprocess.check_output(argv, text=True, env={"TZ": "UTC", "PATH": "/usr/bin:/bin"}).splitlines()
    theirs = [line[-23:] for line in lines if "elapse" in line or "Iter" in line]
    ticks = Timetable(event, "UTC").after(datetime(2027, 1, 1, tzinfo=UTC))
    assert [f"{tick:%F %T} UTC" for tick in islice(ticks, 20)] == theirs


@pytest.mark.parametrize(
    "keys",
    [
        {"cron": "0 22 * * 1-5 America/Chicago"},
        {"cron": "CRON_TZ=America/Chicago 0 22 * * 1-5"},
        {"cron": "TZ=america/chicago 0 22 * * 1-5", "timezone": "America/Chicago"},
    ],
)
def test_a_zone_in_the_expression(keys):
    schedule = settings(**keys).schedules["one"]
    assert (schedule.cron, schedule.timezone) == ("0 22 * * 1-5", "America/Chicago")


@pytest.mark.parametrize(
    ("keys", "shown"),
    [
        ({"cron": "0 0 12 ? * 2-6"}, '"0 12 * * MON-FRI"'),
        ({"cron": "weekly"}, '"0 0 * * MON"'),
        ({"cron": "@every 7m"}, '"*/15 * * * *"'),
        ({"cron": "rate(0 minutes)"}, '"*/15 * * * *"'),
        ({"cron": "every hour at minute 60"}, "a minute from 0 to 59"),
        ({"cron": "every day at 5"}, '"0 17 * * *"'),
        ({"cron": "every other full moon in May"}, '"30 2 * * MON-FRI"'),
        ({"cron": "cron(0 12 * * ? 2027)"}, "* for the year"),
        ({"cron": "cron(0 12 ? * 0 *)"}, '"0 12 * * MON-FRI"'),
        ({"cron": "cron(0 12 * * *)"}, '"0 12 * * *"'),
        ({"cron": "cron(0 12 15W * ? *)"}, "from 1 to 31, or L"),
        ({"cron": "Fri *-*-13"}, '"0 9 * * MON#1"'),
        ({"cron": "0 9 * * * PST"}, '"America/Los_Angeles"'),
        ({"cron": "TZ=Europe/Pariss @daily"}, '"Europe/Paris"'),
        ({"cron": "TZ=Asia/Tokyo @daily", "timezone": "UTC"}, "one time zone"),
        ({"cron": "*-02-30"}, "never occur"),
        ({"cron": "*/5 2 * 3 SUN#2", "timezone": "America/New_York"}, "summer time"),
    ],
)
def test_any_other_is_refused_with_ours(keys, shown):
    with pytest.raises(ConfigError) as refused:
        settings(**keys)
    [problem] = refused.value.problems
    assert "schedules.one.cron" in problem
    assert shown in problem


@pytest.mark.parametrize(
    ("keys", "wrong"),
    [
        ({"payload": {"day": 1}}, []),
        ({"payload": [1, "csv"], "timezone": "CET"}, []),
        *(({"payload": 1, "cron": one}, ["cron"]) for one in ("0 0 9 1-7 * MON", "0 0 0 13 * FRI", "0 9 8-14 * 1")),
        *(({"payload": 1, "cron": one}, []) for one in ("0 0 13 * FRI", "0 0 9 ? * MON#1", "5 0 9 1-7 * *")),
        ({"kind": "reprot"}, ["kind"]),
        ({}, ["payload"]),
        ({"payload": {"day": 1, "fromat": "csv"}}, ["payload"]),
        ({"payload": [1, 2, 3]}, ["payload"]),
        ({"payload": 1, "key": "k"}, ["key"]),
        ({"payload": 1, "key": "k", "dedupe_key": "d"}, []),
        ({"payload": 1, "key": "k", "dedupe_key": "d", "on_duplicate": "replace"}, ["key"]),
        ({"payload": 1, "key": "k", "sink": "ordered"}, []),
        ({"kind": "sync", "payload": {"any": 1}, "key": "k"}, []),
        *(({"payload": 1, "timezone": name}, ["timezone"]) for name in ("EST", "mst", "GMT", "Etc/GMT+5")),
    ],
)
def test_a_schedule_that_cannot_do_what_it_says_loads_with_a_warning(tmp_path, monkeypatch, keys, wrong):
    (tmp_path / "scheduled_jobs.py").write_text(JOBS, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    local = {"type": "local", "jobs": ["scheduled_jobs"]}
    loaded = settings({"main": local | {"order": "none"}, "ordered": local}, **keys)
    assert [one.key for one in objections(loaded)] == wrong
    assert sum("schedules.one." in warning for warning in loaded.sources.warnings) == len(wrong)
    assert "scheduled_jobs" not in sys.modules


def test_the_system_s_rules_for_a_zone_do_not_count(tmp_path):
    (tmp_path / "Europe").mkdir()
    (tmp_path / "Europe" / "Oslo").write_bytes(files("tzdata").joinpath("zoneinfo", "UTC").read_bytes())
    zones.zone.cache_clear()
    zoneinfo.reset_tzpath([tmp_path])
    try:
        assert Timetable("0 9 * * *", "Europe/Oslo").next_after(datetime(2027, 1, 1, tzinfo=UTC)).hour == 8
    finally:
        zoneinfo.reset_tzpath()
