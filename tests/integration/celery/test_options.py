"""Settings, the option `outbox`, revoking, and what operators see of a task."""

from __future__ import annotations

import json
import os
import pickle
import subprocess
import sys
from contextlib import suppress
from datetime import UTC, datetime
from uuid import UUID, uuid4

import celery
import pytest
from celery import signals
from django.db import transaction
from kombu import Exchange, Queue
from sqlalchemy.orm import Session

from relay import ConfigError, InvalidMessage
from relay.celery import bind
from relay.dashboard.masks import masked, paths_under
from tests.harness.orm_writers import django_database
from tests.integration.celery.conftest import add
from tests.servers.base import wait_until
from tests.servers.redis import run_redis


def test_options_of_the_settings_the_task_and_the_call(new_app, outbox):
    app = new_app(outbox_sink="tasks")
    index = app.task(add, name="index", shared=False, outbox={"dedupe_key": "order-{}".format, "priority": "low"})
    result = index.apply_async([1], eta=datetime(2100, 1, 1), outbox={"key": "k", "priority": "high"})  # noqa: DTZ001
    index.delay(1)
    app.send_task("index", [2])
    columns = "sink, kind, key, dedupe_key, priority, run_at, message_id"
    first, second = outbox.sql(f"select {columns} from relay.outbox order by id")
    assert first == ("tasks", "index", "k", "order-1", "high", datetime(2100, 1, 1, tzinfo=UTC), UUID(result.id))
    assert second[:6] == ("tasks", "index", None, "order-2", "low", None)
    with pytest.raises(InvalidMessage, match="dedup_key"):
        index.apply_async([3], outbox={"dedup_key": "x"})


def test_opting_in_and_out(new_app, written, redis_url, redis_client):
    app = new_app(broker_url=redis_url, accept_content=["pickle"])
    direct = app.task(add, name="direct", shared=False, outbox=False, serializer="pickle")
    celery.group([direct.s(), app.add.s("group")], app=app).delay()
    app.add.apply_async(outbox=False)
    other = new_app(broker_url=redis_url, outbox_enabled="false")
    other.add.delay()
    other.add.apply_async(["in"], outbox=True)
    assert (written(), redis_client.llen("celery")) == (["group", "in"], 3)
    with app.connection_for_write("memory://") as connection:
        app.add.apply_async(connection=connection, queue=(queue := uuid4().hex))
        app.add.apply_async(producer=connection.Producer(), queue=queue)
        assert connection.default_channel.queue_purge(queue) == 2


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"task_serializer": "pickle"}, "task_serializer"),
        ({"task_annotations": {"add": {"serializer": "yaml", "outbox": True}}}, "task add"),
        ({"task_protocol": 1}, "task_protocol"),
        ({"broker_url": "filesystem://"}, "broker_url"),
    ],
)
def test_what_the_relay_cannot_send_is_refused_at_the_start_and_at_the_call(new_app, written, settings, named):
    app = new_app(**settings)
    with pytest.raises(ConfigError, match=named):
        app.finalize()
    with pytest.raises(InvalidMessage):
        app.add.apply_async([1], outbox={"key": "k"})
    assert written() == []
    new_app(**settings | {"task_annotations": None}, outbox_enabled=False).finalize()


@pytest.mark.long
def test_a_worker_without_a_database_does_not_start():
    program = "from relay.celery import Celery; Celery(broker='memory://').worker_main(['worker', '--pool=solo'])"
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, env=environment, timeout=100, check=False
    )
    assert done.returncode
    assert b"outbox_database" in done.stderr


def test_a_call_needs_neither_the_broker_nor_the_result_backend(new_app, written, request):
    with run_redis() as stopped:
        app = new_app(broker_url=stopped.url, result_backend=stopped.url, task_send_sent_event=True)
    seen = []

    def before(headers, **_):
        headers["trace"] = "t"

    def after(headers, **_):
        seen.append(headers["trace"])

    for signal, receiver in (signals.before_task_publish, before), (signals.after_task_publish, after):
        signal.connect(receiver)
        request.addfinalizer(lambda signal=signal, receiver=receiver: signal.disconnect(receiver))
    app.add.delay(1)
    (app.add.s(2) | app.add.s()).delay()
    celery.group(app.add.s(3), app.add.s(4), app=app).delay()
    assert (written(), seen) == ([1, 2, 3, 4], ["t"] * 4)


def test_a_result_is_subscribed_to_when_it_is_awaited(new_app, redis_url, redis_client):
    app = new_app(broker_url=redis_url, result_backend=redis_url)
    early, late = app.add.delay(), app.add.delay()
    app.backend.mark_as_done(early.id, "early")
    assert redis_client.pubsub_channels() == []
    assert early.get(timeout=30) == "early"
    assert late.get(timeout=30, on_interval=lambda: app.backend.mark_as_done(late.id, "late")) == "late"
    both = celery.group(app.add.s(), app.add.s(), app=app).delay()
    app.backend.mark_as_done(both[0].id, 1)
    assert both.get(timeout=30, on_interval=lambda: app.backend.mark_as_done(both[1].id, 2)) == [1, 2]
    assert both.get(timeout=30) == [1, 2]
    wait_until(lambda: redis_client.pubsub_channels() == [])


def test_the_event_of_a_task_needs_no_producer_of_the_pool(new_app, written, redis_url, redis_client):
    app = new_app(broker_url=redis_url, task_send_sent_event=True, broker_pool_limit=1, broker_pool_acquire_timeout=1)
    redis_client.config_resetstat()
    celery.group([app.add.s(1), app.add.s(2)], app=app).delay()  # It holds the pool's only producer.
    assert written() == [1, 2]
    wait_until(lambda: redis_client.info("commandstats").get("cmdstat_publish", {}).get("calls") == 2)


def test_on_redis_a_task_that_no_queue_is_bound_for_is_refused(new_app):
    app = new_app(task_queues=[Queue("celery", Exchange("topics", "topic"), routing_key="a.#")])
    with pytest.raises(InvalidMessage, match="task_queues"):
        app.add.apply_async(exchange="topics", routing_key="b")


def test_revoking_cancels_what_waits(new_app, engine, written, redis_url, redis_client):
    app = new_app(broker_url=redis_url, result_backend=redis_url)
    app.add.delay("stays")
    later = app.add.apply_async(["later"], countdown=86_400, task_id="reminder-42", outbox={"dedupe_key": "own"})
    later.revoke()
    celery.group([app.add.s("a"), app.add.s("b")], app=app).delay().revoke()
    with Session(engine) as session, bind(session), session.begin():
        app.add.delay("in the session").revoke()
    assert (written(), later.state) == (["stays"], "REVOKED")


def test_what_is_not_cancelled_is_revoked_at_the_workers(new_app, outbox, written, redis_url, monkeypatch):
    app = new_app(broker_url=redis_url, result_backend=redis_url)
    told = []
    monkeypatch.setattr(
        "celery.app.control.Control.broadcast", lambda _, __, arguments, **___: told.append(arguments["task_id"])
    )
    in_doubt = app.add.delay("in doubt")
    outbox.sql("update relay.outbox set prior_tokens = array[gen_random_uuid()]")
    member = celery.chord([app.add.s("member")], app.add.s(), app=app).delay().parent[0]
    outbox.insert(message_id=(event := str(uuid4())), payload='[["no task"]]')
    ids = [in_doubt.id, member.id, event, "sent long ago"]
    for task_id in ids:
        app.control.revoke(task_id)
    assert (told, written()) == (ids, ["in doubt", "member", "no task"])


def test_revoking_is_part_of_djangos_transaction(new_app, outbox, written, redis_url):
    app = new_app(outbox_database=None, result_backend=redis_url)
    with django_database(outbox.url, "default") as connection:
        kept, cancelled = app.add.delay("kept"), app.add.delay("cancelled")
        with suppress(KeyError), transaction.atomic():
            kept.revoke()
            raise KeyError
        with transaction.atomic():
            app.add.delay("never").revoke()
        with transaction.atomic():
            connection.cursor().execute("set transaction isolation level repeatable read")
            cancelled.revoke()
    assert (written(), kept.state, cancelled.state) == (["kept"], "PENDING", "REVOKED")


def test_the_task_id_finds_the_message(new_app, outbox):
    outbox.configure()
    app = new_app()
    usual, _ = app.add.delay(1), app.add.apply_async([2], task_id="report-42")
    assert usual.id in outbox.run_relay("messages", "show", usual.id, "--json").stdout
    assert outbox.run_relay("messages", "cancel", "--header", "task_id=report-42", "--yes").returncode == 0
    assert outbox.sql("select message_id::text from relay.outbox") == [(usual.id,)]


def test_the_dashboards_masks_cover_the_arguments_that_the_headers_quote(new_app, outbox):
    new_app().add.delay(password="s3cret")
    ((headers,),) = outbox.sql("select headers::text from relay.outbox")
    assert "s3cret" in headers
    shown = masked(headers.encode(), paths_under("headers", ["payload.**.password"]))
    assert b"s3cret" not in shown
    assert json.loads(shown)["queue"] == "celery"


def test_a_listed_serializer_passes(new_app, outbox):
    app = new_app(task_serializer="pickle", outbox_content_types=["application/x-python-serialize"])
    app.finalize()
    app.add.delay({1})
    ((body, header),) = outbox.sql("select body, headers->'celery' from relay.outbox")
    assert (pickle.loads(body)[0], header["content_encoding"]) == (({1},), "binary")


@pytest.mark.parametrize(
    "setting", [{"outbox_database": "sqlite://"}, {"outbox_timeout": "soon"}, {"outbox_message_bytes": "big"}]
)
def test_a_bad_setting_is_named_at_the_start_and_at_the_call(new_app, setting):
    app = new_app(**setting)
    for step in app.finalize, app.add.delay:
        with pytest.raises(ConfigError, match=next(iter(setting))):
            step()
