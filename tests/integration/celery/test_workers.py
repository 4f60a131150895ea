"""Real workers and relays: what tasks send, and what the sinks do with tasks that cannot go on."""

from __future__ import annotations

import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest
from celery import group
from kombu import Exchange, Queue

from tests.harness.outbox import LONG_LEASE
from tests.servers.base import run_server, wait_until


def configure(outbox, **sink):
    outbox.configure({"tasks": {**sink, "workers": 1, "lease": LONG_LEASE, "send_timeout": "10s"}})


def worker(outbox, broker_url, backend_url, *options):
    argv = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--without-mingle", "--without-gossip", *options]
    env = {"DATABASE_URL": outbox.url, "BROKER_URL": broker_url, "BACKEND_URL": backend_url}
    outbox.sql("create table ran (text text)")
    path = {"PYTHONPATH": str(Path(__file__).parent)}
    return run_server(argv, ready=lambda: True, name="celery", env=env | path, cwd=outbox.folder)


def test_retry_replace_canvas_and_beat_in_a_prefork_worker(new_app, outbox, redis_url):
    """`retry` and `replace` roll back the task's transaction. They go on, and its other tasks do not."""
    configure(outbox, type="celery", url=redis_url)
    app = new_app(broker_url=redis_url, result_backend=redis_url)
    result = (app.signature("retries") | app.signature("replaces")).delay()
    with outbox.relay(), worker(outbox, redis_url, redis_url, "--concurrency=2", "--beat"):
        assert result.get(timeout=90) == ["retried, a", "retried, b"]
        note = app.signature("note", ["member"], immutable=True).clone
        nested = group(note(), note() | note(), note() | group(note(), note(), app=app), app=app)
        assert nested.delay().get(timeout=60) == ["member", "member", ["member", "member"]]
        wait_until(lambda: len(outbox.sql("select distinct text from ran where text in ('beat', 'attempt 1')")) == 2)
    ran = sorted(text for (text,) in outbox.sql("select text from ran where text not in ('beat', 'member')"))
    assert ran == ["['retried, a', 'retried, b']", "attempt 1", "retried, a", "retried, b"]


@pytest.mark.long
def test_results_of_the_backend_rpc(new_app, outbox, rabbitmq):
    configure(outbox, type="rabbitmq", url=rabbitmq.url(), envelope="celery")
    app = new_app(broker_url=rabbitmq.url(), result_backend="rpc://")
    result = app.send_task("note", ["answered before anybody asks"], queue=(queue := uuid4().hex))
    with outbox.relay(), worker(outbox, rabbitmq.url(), "rpc://", "--pool=solo", f"--queues={queue}"):
        app.send_task("note", ["second"], queue=queue)
        wait_until(lambda: len(outbox.sql("select * from ran")) == 2, timeout=90)
        assert result.get(timeout=30) == "answered before anybody asks"
    app.backend.result_consumer.stop()


def test_on_rabbitmq_a_missing_exchange_or_queue_stops_only_its_tasks(new_app, outbox, rabbitmq):
    configure(outbox, type="rabbitmq", url=rabbitmq.url(), envelope="celery")
    healthy, late, bound, exchange = rabbitmq.new_queue(), uuid4().hex, rabbitmq.new_queue(), uuid4().hex
    app = new_app(broker_url=rabbitmq.url(), task_queues=[Queue(bound, Exchange(exchange, "topic"), routing_key="a")])
    for _ in range(5):
        for queue in healthy, late, bound:
            app.add.apply_async(["\ud800"], queue=queue, headers={"x-delivery-count": 1})
    with outbox.relay():
        wait_until(lambda: outbox.count() == 10)
        assert len(rabbitmq.take(healthy)) == 5
        rabbitmq.new_queue(late)
        rabbitmq.bind(bound, exchange, "a")
        outbox.wait_until_empty()
    assert (len(rabbitmq.take(late)), len(rabbitmq.take(bound)), outbox.count(table="dead")) == (5, 5, 0)


def test_on_quorum_queues_a_task_waits_for_its_eta_in_the_outbox(new_app, outbox, rabbitmq):
    from kombu.transport import native_delayed_delivery as delayed

    configure(outbox, type="rabbitmq", url=rabbitmq.url(), envelope="celery")
    name = rabbitmq.new_queue(kind="quorum")
    queue = Queue(name, Exchange(name, "topic"), routing_key=name, queue_arguments={"x-queue-type": "quorum"})
    app = new_app(broker_url=rabbitmq.url(), task_queues=[queue], task_default_queue=name)
    with app.connection_for_write() as connection:  # As a worker does, but for the 28 delay queues.
        queue(connection.default_channel).declare()
        Exchange(delayed.CELERY_DELAYED_DELIVERY_EXCHANGE, "topic")(connection.default_channel).declare()
        delayed.bind_queue_to_native_delayed_delivery_exchange(connection, queue)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    app.add.apply_async(["tomorrow"], eta=tomorrow)
    by_hand = f'{{"queue": "{name}", "celery": {{"headers": {{"eta": "{tomorrow.isoformat()}"}}}}}}'
    outbox.insert(kind="add", headers=by_hand)
    app.now = lambda: datetime.now(UTC) - timedelta(days=1)
    due = app.add.apply_async(["yesterday's tomorrow"], countdown=86_400)
    with outbox.relay():
        wait_until(lambda: outbox.count() == outbox.count("run_at > now() + interval '23 hours'") == 2)
    assert [one.properties.correlation_id for one in rabbitmq.take(name)] == [due.id]
