"""`[adopt.NAME]`: what is wrong is told at once, with its key; what is right becomes a library at its place."""

from __future__ import annotations

from pathlib import Path

import pytest

from relay.adopt.jobs import Job
from relay.adopt.library import Library
from relay.config.effective import load_effective
from relay.config.load import load_usable
from tests.harness.facts import Facts
from tests.unit.configured import DATABASE, MEMORY, problems, settings, write

ADOPTED = (
    MEMORY
    + """
[adopt.jobs]
library = "procrastinate"
schema = "work"
kinds = ["app.*"]
sink = "orders"
ahead = 50
"""
)


def test_adoption_has_a_library_at_its_place(tmp_path: Path) -> None:
    found = settings(tmp_path, ADOPTED + "delete_finished = true").adopt["jobs"]
    assert isinstance(found.at, Library)
    assert found.at.table == ("work", "procrastinate_jobs")
    assert (found.kinds, found.sink, found.ahead, found.scheduled) == (("app.*",), "orders", 50, "due")
    assert list(found.at.finishing()) == ["start", "delete"]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("ahed = 1", 'adopt.jobs.ahed: expected a known key (the nearest is "ahead"), got "ahed"'),
        ("shema = 1", 'adopt.jobs.shema: expected a known key (the nearest is "schema"), got "shema"'),
        ("delete_finished = 3", "adopt.jobs.delete_finished: expected true or false, got 3"),
        ('scheduled = "never"', "adopt.jobs.scheduled: expected 'due' or 'now', got \"never\""),
        ('otherwise = "sink"', "adopt.jobs.otherwise: expected 'leave' or 'raw', got \"sink\""),
    ],
)
def test_wrong_key_is_told(tmp_path: Path, line: str, said: str) -> None:
    assert problems(tmp_path, ADOPTED + line) == [f"relay.toml: {said}"]


def test_all_problems_are_told_at_once(tmp_path: Path) -> None:
    text = MEMORY + '[adopt.Jobs]\nlibrary = "procrastinat"\nsink = "order"\nahead = 0\n[adopt.more]\n'
    assert problems(tmp_path, text) == [
        Facts('relay.toml: adopt.Jobs: ... 1 to 63 ... a-z ... got "Jobs"'),
        Facts("relay.toml: adopt.Jobs.ahead: ... at least 1 ... got 0"),
        Facts('relay.toml: adopt.Jobs.sink: ... "orders" ... got "order"'),
        Facts('relay.toml: adopt.Jobs.library: ... "procrastinate" ... got "procrastinat"'),
        Facts("relay.toml: adopt.more.library: ... got nothing"),
    ]


def test_keys_come_from_the_environment(tmp_path: Path) -> None:
    env = {"RELAY_ADOPT__JOBS__AHEAD": "7", "RELAY_ADOPT__MORE__LIBRARY": "procrastinate"}
    found = settings(tmp_path, ADOPTED, env).adopt
    assert (found["jobs"].ahead, found["more"].ahead) == (7, 1000)
    assert problems(tmp_path, ADOPTED, {"RELAY_ADOPT__JOB__AHEAD": "7"}) == [
        Facts('environment RELAY_ADOPT__JOB__AHEAD: ... "jobs" ... got "job"')
    ]


def test_what_is_in_effect_is_shown(tmp_path: Path) -> None:
    shown = {one.key: one.value for one in load_effective(write(tmp_path, ADOPTED), {})}
    assert shown["adopt.jobs.schema"] == "work"
    assert shown["adopt.jobs.delete_finished"] is False


def test_broken_adoption_stops_no_sink(tmp_path: Path) -> None:
    found = load_usable(write(tmp_path, ADOPTED + '[adopt.more]\nlibrary = "none"'), {})
    assert list(found.sinks) == ["orders"]
    assert list(found.adopt) == ["jobs"]
    assert list(found.broken_adoptions) == ["more"]


@pytest.mark.parametrize(
    ("sink", "is_celery"),
    [
        ('type = "celery", url = "redis://h"', True),
        ('type = "rabbitmq", url = "amqp://h", envelope = "celery"', True),
        ('type = "rabbitmq", url = "amqp://h"', False),
    ],
)
def test_procrastinates_attempts_reach_celery_on_any_broker(tmp_path: Path, sink: str, is_celery: bool) -> None:
    text = f'{DATABASE}sinks.tasks = {{ {sink} }}\nadopt.jobs = {{ library = "procrastinate", sink = "tasks" }}'
    job = Job("1", "default", "app.send", b"{}", None, None, 3, None, None, {})
    content = settings(tmp_path, text).adopt["jobs"].adapter.translate(job)
    assert content.headers == ({"celery": {"headers": {"retries": 3}}} if is_celery else {})
