"""The sink for Celery: a real worker runs what it pushes, and gets nothing that it could not read."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest
import redis
from pydantic import ValidationError

from sinks.base import SHADOW, Message, Outcome, Reject, SinkConfig, read_headers
from sinks.redis.celery import CeleryOptions, CelerySink
from sinks.testing.messages import batch, message
from tests.harness.redis_sinks import names, tasks
from tests.servers.base import wait_until
from tests.servers.celery_worker import celery_worker, ran


def send(url: str, messages: Sequence[Message], **options: Any) -> Sequence[Outcome]:
    with closing(CelerySink(SinkConfig("tasks", CeleryOptions(url=url, **options)))) as sink:
        sink.open()
        return sink.send(batch(messages))


def test_worker_runs_and_retries_what_is_pushed(redis_url: str, redis_client: redis.Redis) -> None:
    own = read_headers('{"celery": {"headers": {"id": "mine", "trace": "t", "task": "x", "timelimit": [90, 60.5]}}}')
    messages = [
        message(1, kind="Send", payload='[1, "zoë"]'.encode()),
        message(2, kind="mail", payload=b' {"a": 1, "fail_first": true}', headers={"queue": "mail"}),
        message(3, kind="app.send", payload=b"null", headers=own),
    ]
    naming = {"naming": "snake_case", "name_prefix": "app.", "names": {"mail": "app.send"}}
    assert names(send(redis_url, messages, prefix="shop:", **naming)) == ["Delivered"] * 3
    with celery_worker(redis_url, "shop:"):
        wait_until(lambda: len(ran(redis_client)) == 3, timeout=60)
    assert {note.pop("id"): tuple(note.values()) for note in ran(redis_client)} == {
        str(messages[0].message_id): ("((1, 'zoë'), {})", 0, "celery", None),
        str(messages[1].message_id): ("((), {'a': 1})", 1, "mail", None),
        "mine": ("((None,), {})", 0, "celery", "t"),
    }


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"headers": {"queue": "unacked"}}, 'gives "unacked"; expected'),
        ({"headers": {"queue": "outbox-relay:mark:1"}}, 'gives "outbox-relay:mark:1"; expected'),
        ({"headers": {"celery": {"content-type": "application/x-python-serialize"}}}, "celery.content-type"),
        ({"headers": {"celery": {"headers": None}}}, '"celery.headers": expected an object'),
        ({"headers": {"celery": {"headers": {"id": []}}}}, "celery.headers.id"),
        ({"headers": {"celery": {"headers": {"timelimit": [1]}}}}, "celery.headers.timelimit"),
        ({"headers": {"celery": {"headers": {"compression": "zlib"}}}}, "celery.headers.compression"),
        ({"headers": {"celery": {"protocol": 2}}, "payload": b"[[], {}]"}, "[args, kwargs, embed]"),
        ({"headers": {"celery": {"headers": {"expires": "tomorrow"}}}}, "celery.headers.expires"),
        ({"payload": b'[{"__type__": "User", "__value__": 1}]'}, '"__type__" in the payload'),
        ({"payload": b"9" * 5000}, "Python cannot read"),
    ],
)
def test_what_would_harm_a_worker_is_rejected(
    redis_url: str, redis_client: redis.Redis, changes: dict[str, Any], reason: str
) -> None:
    outcome, _ = send(redis_url, [message(1, **changes), message(2)])
    assert isinstance(outcome, Reject)
    assert reason in outcome.reason
    assert len(tasks(redis_client)) == 1


@pytest.mark.parametrize("keys", [{"url": "redis+cluster://a"}, {"queue": "_kombu.{kind}"}])
def test_what_cannot_work_is_refused_in_the_configuration(keys: dict[str, str]) -> None:
    with pytest.raises(ValidationError):
        CeleryOptions.model_validate({"url": "redis://a", **keys})


def test_shadow_copy_has_its_own_queue_and_id(redis_url: str, redis_client: redis.Redis) -> None:
    copy = message(1, headers={SHADOW: "apart", "celery": {"headers": {"id": "real"}}})
    send(redis_url, [copy])
    (task,) = tasks(redis_client, "celery-shadow")
    assert (task["headers"]["id"], task["headers"][SHADOW]) == (str(copy.message_id), "apart")
    assert task["properties"]["delivery_info"]["routing_key"] == "celery-shadow"
