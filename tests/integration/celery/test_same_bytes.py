"""Generated calls leave the same bytes at the broker, whether Celery's own client sends them or the relay.

Both get the same ids and the same time, which is long ago, so that no task waits for its `eta`.
"""

from __future__ import annotations

import random
import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID, uuid4

import celery
import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast
from kombu.transport.virtual import Channel
from kombu.utils.uuid import uuid

from relay.celery import Celery
from tests.servers.base import wait_until

NOW = datetime(2020, 2, 29, 12, tzinfo=UTC)
PLAIN = [None, True, 0, -(2**31) - 1, 1.0, 1e-7, "", "zoë 🙂", "\"\\'%s", "NaN", "a\0b"]
TYPED = [10**30, float("nan"), float("-inf"), UUID(int=7), Decimal("1.10"), NOW, date(2020, 1, 2), b"\xff"]
SIZES = pytest.mark.parametrize("calls", [60, pytest.param(600, marks=[pytest.mark.long, pytest.mark.timeout(600)])])


def value(dice, leaves, depth=0):
    match dice.randrange(6) if depth < 3 else 0:
        case 4:
            return [value(dice, leaves, depth + 1) for _ in range(dice.randrange(3))]
        case 5:
            return {name: value(dice, leaves, depth + 1) for name in dice.sample(["zz", "a", "é", "b c"], 2)}
        case _:
            return dice.choice(leaves)


def options(dice, name):
    choices = {
        "countdown": [0, 1, 2.5, 86_400],
        "eta": [NOW, NOW.replace(tzinfo=None), NOW.isoformat()],
        "expires": [3600, 600.5, NOW + timedelta(days=1)],
        "priority": range(10),
        "queue": [f"{name}.mail", f"{name}.feeds"],
        "time_limit": [30, 90.5],
        "soft_time_limit": [10],
        "shadow": ["other"],
        "task_id": [f"report-{dice.random()}"],
        "headers": [{"zz": value(dice, PLAIN), "at": dice.choice([NOW, Decimal("1.5"), b"bytes"])}],
        "ignore_result": [True, False],
        "compression": ["gzip", "bzip2"],
        "delivery_mode": [1, "persistent"],
        "retries": [2],
        "argsrepr": ["(hidden)"],
        "app_id": ["shop"],
    }
    chosen = {option: dice.choice(choices[option]) for option in dice.sample(sorted(choices), dice.randrange(5))}
    return chosen | dice.choice([{}] * 5 + [{"exchange": f"{name}.topics", "routing_key": "feed.urgent"}])


def call(app, dice, name):
    def signature():
        args = [value(dice, PLAIN + TYPED) for _ in range(dice.randrange(3))]
        return app.signature(
            dice.choice(["add", "routed", "unknown"]), args, {"zz": value(dice, PLAIN + TYPED), "a": 1}
        )

    one = signature()
    match dice.randrange(9):
        case 0:
            app.add.delay(*one.args, **one.kwargs)
        case 1:
            app.send_task(one.task, one.args, one.kwargs, **options(dice, name))
        case 2:
            (one | signature() | signature()).apply_async(priority=dice.randrange(10))
        case 3:
            celery.group([one, signature()], app=app).apply_async(countdown=dice.randrange(2))
        case 4:
            celery.chord([one, signature()], signature(), app=app).delay()
        case 5:
            one.stamp(tenant="a")
            one.apply_async(link=signature(), link_error=signature())
        case _:
            one.apply_async(**options(dice, name))


@pytest.fixture
def send_all(new_app, monkeypatch, redis_url):
    """Makes the same calls with an application of the given class. Its queues' names begin with `name`."""

    def send(app_class, calls, name, **settings):
        topics = Exchange(f"{name}.topics", "topic")
        app = new_app(
            app_class,
            result_backend=redis_url,
            outbox_sink="tasks",
            task_default_queue=f"{name}.main",
            task_routes={"routed": {"queue": f"{name}.mail", "priority": 4}},
            task_queues=[
                *(Queue(f"{name}.{one}", Exchange(name), routing_key=one) for one in ("main", "mail")),
                Queue(f"{name}.feeds", topics, routing_key="feed.#"),
                Queue(f"{name}.urgent", topics, routing_key="*.urgent"),
            ],
            **settings,
        )
        app.now, app._local.oid = lambda: NOW, "reply"
        with app.connection_for_write() as connection:  # As the workers do.
            for queue in app.amqp.queues.values():
                queue(connection.default_channel).declare()
        monkeypatch.setattr(Channel, "_next_delivery_tag", lambda _: "tag")
        dice, ids = random.Random(calls), random.Random(0)
        monkeypatch.setattr(uuid, "__defaults__", (lambda: UUID(int=ids.getrandbits(128)),))
        for _ in range(calls):
            call(app, dice, name)

    return send


def deliver(outbox, **sink):
    # One worker keeps the order, and no lease ends on a busy machine.
    outbox.configure({"tasks": {**sink, "workers": 1, "lease": "60s", "send_timeout": "30s"}})
    done = outbox.run_relay("run", "--drain")
    assert outbox.sql("select error from relay.dead") == []
    assert outbox.is_empty(), done.stderr


@pytest.mark.one_case
@SIZES
@pytest.mark.parametrize(
    "transport",
    [{}, {"global_keyprefix": "shop:", "sep": ":", "priority_steps": list(range(10))}],
    ids=["plain", "own"],
)
def test_on_redis(send_all, outbox, redis_url, redis_client, calls, transport):
    def take():
        lists = {key: redis_client.lrange(key, 0, -1) for key in redis_client.scan_iter(_type="list")}
        redis_client.flushall()
        return {key: sorted(re.sub(rb'"delivery_tag": "[^"]+"', b"", one) for one in lists[key]) for key in lists}

    send_all(celery.Celery, calls, "q", broker_url=redis_url, broker_transport_options=transport)
    theirs = take()
    assert sum(map(len, theirs.values())) > calls
    assert len(theirs) > 6, "several queues and priorities"
    send_all(Celery, calls, "q", broker_url=redis_url, broker_transport_options=transport)
    assert take() == {}
    deliver(outbox, type="celery", url=redis_url, prefix=transport.get("global_keyprefix", ""))
    assert take() == theirs


@SIZES
@pytest.mark.long
def test_on_rabbitmq(send_all, outbox, rabbitmq, calls):
    name = uuid4().hex

    def take():
        taken = {queue: rabbitmq.take(f"{name}.{queue}") for queue in ("main", "mail", "feeds", "urgent")}
        return {
            queue: sorted((one.routing_key, b"".join(one.properties.encode()), one.body) for one in deliveries)
            for queue, deliveries in taken.items()
        }

    # Groups pass a producer of the pool. kombu has renamed the host of those that have connected.
    url = rabbitmq.url().replace("127.0.0.1", "localhost")
    settings = {"broker_url": url, "broker_transport_options": {"confirm_publish": True}}
    send_all(celery.Celery, calls, name, **settings)
    theirs = take()
    assert all(theirs.values())
    send_all(Celery, calls, name, **settings)
    assert not any(take().values())
    deliver(outbox, type="rabbitmq", url=rabbitmq.url(), envelope="celery")
    assert take() == theirs


def test_broadcast_on_redis(new_app, outbox, redis_url, redis_client):
    with redis_client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.psubscribe("*")
        for app_class in celery.Celery, Celery:
            app = new_app(app_class, broker_url=redis_url, task_queues=[Queue("celery"), Broadcast("everyone")])
            with app.producer_or_acquire() as producer:
                producer.maybe_declare(app.amqp.queues["everyone"])
            app.add.apply_async([1], queue="everyone", task_id="same", reply_to="same")
        deliver(outbox, type="celery", url=redis_url)
        heard = []
        wait_until(lambda: heard.extend(filter(None, [subscriber.get_message()])) or len(heard) == 2)
    theirs, ours = heard
    assert ours["channel"] == theirs["channel"]
    assert ours["data"].partition(b"delivery_tag")[0] == theirs["data"].partition(b"delivery_tag")[0]
