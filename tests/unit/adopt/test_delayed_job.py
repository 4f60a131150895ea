"""What becomes of a handler of Delayed Job: a job that Sidekiq's wrapper runs, or a reason to stay.

What Sidekiq would refuse must not leave the table: a queue's name, depth, numbers. So must not another wrapper, even
one that has job data, or attributes that nobody would pass on.
"""

from __future__ import annotations

import json
from typing import Any
from uuid import uuid4

import pytest

from relay.adopt.jobs import Content, Job, Untranslatable
from relay.adopt.libraries.delayed_job import WRAPPER, DelayedJob, DelayedJobOptions
from relay.adopt.libraries.ruby.active_job import MAX_DEPTH
from relay.adopt.library import Place
from sinks.base import Message
from sinks.redis.sidekiq_job import JobWriter, attributes

DATA = """\
  job_class: Billing::Note
  job_id: 0985da85-6ca8-4a32-9761-465857b930b1
  provider_job_id:
  queue_name: mail
  priority: 3
  arguments:
  - _aj_globalid: gid://shop/Order/1
  - number: 1
    _aj_ruby2_keywords:
    - number
  executions: 2
  exception_executions:
    "[ArgumentError]": 2
  locale: de
  timezone: Berlin
  enqueued_at: '2026-12-01T18:09:13.714702079Z'
  scheduled_at:
"""
HANDLER = f"--- !ruby/object:{WRAPPER}\njob_data:\n{DATA}"


def library(sink_type: str | None = "sidekiq", **options: Any) -> DelayedJob:
    return DelayedJob(Place(sink_type=sink_type), DelayedJobOptions(**options))


def job(handler: str | bytes = HANDLER, queue: str | None = "mail", attempts: int = 0) -> Job:
    body = handler.encode() if isinstance(handler, str) else handler
    return Job("7", queue, "Billing::Note", body, None, None, attempts, None, 0, {})


def test_a_job_of_active_job_is_one_for_sidekiq() -> None:
    content = library().translate(job())
    assert isinstance(content, Content)
    assert json.loads(content.payload or "") == {
        "job_class": "Billing::Note",
        "job_id": "0985da85-6ca8-4a32-9761-465857b930b1",
        "provider_job_id": None,
        "queue_name": "mail",
        "priority": 3,
        "arguments": [{"_aj_globalid": "gid://shop/Order/1"}, {"number": 1, "_aj_ruby2_keywords": ["number"]}],
        "executions": 2,
        "exception_executions": {"[ArgumentError]": 2},
        "locale": "de",
        "timezone": "Berlin",
        "enqueued_at": "2026-12-01T18:09:13.714702079Z",
        "scheduled_at": None,
    }
    wrapper = "ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper"
    assert content.kind == "Billing::Note"
    assert content.headers == {"sidekiq": {"class": wrapper, "queue": "mail"}}


def test_what_sidekiq_is_told() -> None:
    wrapper = "Sidekiq::ActiveJob::Wrapper"
    for given, told in [
        (job(queue=None), {"class": wrapper, "queue": "default"}),
        (job(attempts=3), {"class": wrapper, "queue": "mail", "retries_used": 3}),
    ]:
        content = library(wrapper=wrapper).translate(given)
        assert isinstance(content, Content)
        assert content.headers == {"sidekiq": told}


@pytest.mark.parametrize(
    ("of_sink", "attempts", "left"), [(2, 1, 1), (2, 0, 2), (2, 5, 0), (0, 1, 0), (True, 3, 22), (False, 1, False)]
)
def test_job_has_what_is_left_of_the_retries_of_its_sink(of_sink: int, attempts: int, left: int) -> None:
    content = library(None).translate(job(attempts=attempts))
    assert isinstance(content, Content)
    message = Message(0, content.kind, None, (content.payload or "").encode(), None, content.headers, uuid4(), 1, 0)
    text = JobWriter(0, of_sink, active_job=False).write(message, "mail", attributes(content.headers), scheduled=False)
    pushed = json.loads(text)
    assert repr(pushed["retry"]) == repr(left)
    assert "retries_used" not in pushed


def test_another_sink_gets_the_data_alone() -> None:
    content = library("kafka").translate(job(queue="any queue"))
    assert isinstance(content, Content)
    assert (content.kind, content.headers) == ("Billing::Note", {})


def nested(levels: int) -> str:
    """A handler with data of so many levels."""
    return HANDLER.replace("gid://shop/Order/1", "[" * (levels - 3) + "]" * (levels - 3))


def test_data_may_be_as_deep_as_sidekiq_takes_it() -> None:
    assert isinstance(library().translate(job(nested(MAX_DEPTH))), Content)
    assert isinstance(library().translate(job(nested(MAX_DEPTH + 1))), Untranslatable)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (job("--- !ruby/object:Delayed::PerformableMethod\nargs: []\n"), "an object of Delayed::PerformableMethod"),
        (job("--- !ruby/struct:Plain\nnumber: 1\n"), "an object of Plain,"),
        (job(HANDLER.replace("gid://shop/Order/1", "!ruby/object:Order {}")), "a value of !ruby/object:Order"),
        (job(HANDLER.replace("gid://shop/Order/1", ":secret")), "a symbol"),
        (job(HANDLER + "other: 1\n"), "expected job_data alone"),
        (job(HANDLER.replace(WRAPPER, f"{WRAPPER}s")), "an object of ActiveJob::"),
        (job(HANDLER[:12]), "expected an object of"),
        (job(HANDLER[:300] + '\n  "'), "no YAML of Ruby"),
        (job(HANDLER.encode() + b"# \xff"), "not valid UTF-8"),
        (job(HANDLER.replace("Billing::Note", "billing")), "not the name of a Ruby class"),
        (job(HANDLER.replace("Billing::Note", "'a; b'")), "not the name of a Ruby class"),
        (job(HANDLER.replace("Billing::Note", "A" * 256)), "not the name of a Ruby class"),
        (job(HANDLER.replace("  job_id: 0985da85-6ca8-4a32-9761-465857b930b1\n", "")), "expected a job of ActiveJob"),
        (job(HANDLER.replace("arguments:", "argument:")), "expected a job of ActiveJob"),
        (job(f"--- !ruby/object:{WRAPPER}\njob_data: 1\n"), "not the name of a Ruby class"),
        (job(queue="a\nqueue"), "Sidekiq takes queue names"),
    ],
)
def test_anything_else_stays(given: Job, reason: str) -> None:
    found = library().translate(given)
    assert isinstance(found, Untranslatable)
    assert reason in found.reason
    assert "secret" not in found.reason
