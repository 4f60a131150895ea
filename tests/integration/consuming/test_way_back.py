"""Routes move keys between the table and brokers while their first jobs fail, and each key's jobs run in order."""

from uuid import uuid4

import pytest

from tests.harness.consuming import BROKERS, FOLDER, Shop, new_broker
from tests.servers.base import wait_until

every_broker = pytest.mark.parametrize(
    "broker", [pytest.param(name, marks=() if name == "redis" else pytest.mark.long) for name in BROKERS]
)

FIRST_JOBS = {"quick": {}, "once": {"fails": 1}, "twice": {"fails": 2}}
"""By key, what its first job does. The keys of this file are all in different buckets."""
HELD = {"retried": {"fails": 10**6}, "dead": {"rejects": True}}
"""The same for keys that cannot go on until `mend`."""
JOBS = FIRST_JOBS | HELD
KEYS = {"after_dead": "block", "max_attempts": 10**6, "backoff": {"base": "50ms", "max": "200ms"}}


def new_shop(request, outbox, broker, **keys):
    return Shop(outbox, new_broker(request, broker, ordered=True), ordered=True, **KEYS, **keys)


def add_second_broker(shop, redis_url):
    shop.sinks["events"] = {"type": "redis-stream", "url": redis_url, "order": "key", "shards": 4}
    shop.sinks["accounts"] = {**shop.sinks["billing"], "consume": {"sink": "events"}}


def route(shop, sink, **others):
    """Route the orders to `sink`, and each further kind to the sink that is given for it."""
    routes = [{"kind": kind, "sink": to} for kind, to in {"order.*": sink, **others}.items()]
    shop.outbox.configure(shop.sinks, routes=routes)
    shop.outbox.environment[FOLDER] = str(shop.outbox.folder)


def write(shop, first_jobs, number):
    for key, orders in first_jobs.items():
        shop.write({"n": number, **(orders if number == 1 else {})}, key=key)


def order_of(shop, keys):
    """By key, the numbers of the jobs that have begun. Attempts that follow each other count once."""
    begun = {key: shop.numbers("begun", key) for key in keys}
    return {key: [n for at, n in enumerate(ns) if ns[at - 1 : at] != [n]] for key, ns in begun.items()}


def wait_for_last(shop, keys, number):
    wait_until(lambda: all(number in shop.numbers(key=key) for key in keys), timeout=60, what="the keys' last jobs")


def mend(shop):
    shop.touch("mended")
    if shop.outbox.count(table="dead"):
        assert shop.outbox.run_relay("dead", "requeue", "--all", "--yes").returncode == 0


@every_broker
def test_from_the_broker_to_the_table(request, outbox, broker):
    shop = new_shop(request, outbox, broker, strict=True)
    write(shop, JOBS, 1)
    write(shop, JOBS, 2)
    shop.send()
    route(shop, "billing")
    write(shop, JOBS, 3)
    with outbox.relay():
        wait_for_last(shop, FIRST_JOBS, 3)
        # The hand-over ends although some keys cannot go on.
        wait_until(lambda: not outbox.count("buckets <> '{}'", table="handovers"))
        write(shop, JOBS, 4)
        wait_for_last(shop, FIRST_JOBS, 4)
        assert order_of(shop, HELD) == {key: [1] for key in HELD}
        mend(shop)
        wait_for_last(shop, HELD, 4)
    assert order_of(shop, JOBS) == {key: [1, 2, 3, 4] for key in JOBS}


@pytest.mark.long
@pytest.mark.parametrize("broker", BROKERS)
@pytest.mark.parametrize("sink", ["billing", "events"])
def test_a_long_job_holds_up_only_its_key_on_the_way_back(request, outbox, broker, sink, redis_url):
    shop = new_shop(request, outbox, broker)
    add_second_broker(shop, redis_url)
    jobs = {"quick": {}, "long": {"until": "mended"}}
    route(shop, "orders")
    write(shop, jobs, 1)
    shop.send()
    route(shop, sink)
    write(shop, jobs, 2)
    with outbox.relay():
        wait_for_last(shop, ["quick"], 2)
        assert shop.numbers("begun", "long") == [1]
        mend(shop)
        wait_for_last(shop, jobs, 2)
    assert shop.numbers("begun", "long") == [1, 2]


@every_broker
def test_a_deferred_job_keeps_its_place_on_the_way_back(request, outbox, broker):
    shop = new_shop(request, outbox, broker)
    jobs = {"deferred": {"defers": True}}
    write(shop, jobs, 1)
    shop.send()
    route(shop, "billing")
    write(shop, jobs, 2)
    with outbox.relay():
        shop.wait_for(2, "begun")
        mend(shop)
        wait_for_last(shop, jobs, 2)
    assert order_of(shop, jobs) == {"deferred": [1, 2]}


@every_broker
def test_from_the_table_to_the_broker(request, outbox, broker):
    shop = new_shop(request, outbox, broker)
    route(shop, "billing")
    write(shop, JOBS, 1)
    route(shop, "orders")
    write(shop, JOBS, 2)
    with outbox.relay():
        wait_for_last(shop, FIRST_JOBS, 2)
        # The held keys run independently of the others, and `mend` requeues only a job that is already dead.
        wait_until(lambda: all(order_of(shop, HELD).values()) and outbox.count(table="dead"), what="the held jobs")
        assert order_of(shop, HELD) == {key: [1] for key in HELD}
        mend(shop)
        wait_for_last(shop, HELD, 2)
    assert order_of(shop, JOBS) == {key: [1, 2] for key in JOBS}


@every_broker
def test_from_one_broker_to_another(request, outbox, broker, redis_url):
    shop = new_shop(request, outbox, broker)
    add_second_broker(shop, redis_url)
    route(shop, "orders")
    write(shop, JOBS, 1)
    shop.send()
    route(shop, "events")
    write(shop, JOBS, 2)
    with outbox.relay():
        wait_for_last(shop, FIRST_JOBS, 2)
        assert outbox.sql("select cardinality(buckets) from relay.handovers") == [(len(HELD),)]
        assert order_of(shop, HELD) == {key: [1] for key in HELD}
        mend(shop)
        wait_for_last(shop, HELD, 2)
    assert order_of(shop, JOBS) == {key: [1, 2] for key in JOBS}


def test_a_drain_runs_all_after_the_routes_went_back_and_forth(request, outbox):
    shop = new_shop(request, outbox, "redis")
    for number, sink in enumerate(("orders", "billing", "orders", "billing"), 1):
        route(shop, sink)
        shop.write({"n": number}, key="quick")
    assert outbox.run_relay("run", "--drain").returncode == 0
    assert shop.numbers() == [1, 2, 3, 4]


@pytest.mark.long
@pytest.mark.parametrize("broker", ["redis", "kafka"])
def test_the_way_back_waits_neither_for_later_messages_nor_for_other_consumers(request, outbox, broker):
    shop = new_shop(request, outbox, broker, others={"audit": {}})
    assert outbox.run_relay("pause", "audit", "--reason", "it is left behind").returncode == 0
    shop.write({"n": 1, "until": "go"}, key="quick")
    shop.send()
    route(shop, "billing", mail="orders")
    shop.write({"n": 2}, key="quick")
    with outbox.relay():
        wait_until(lambda: outbox.count("unsent = '{}'", table="handovers") and shop.notes("begun"))

        def has_run_under_a_lag():
            # Each job ends only once the next one is in the broker.
            number = len(written)
            shop.write({"n": 0, "until": f"mail-{number}"}, key="mail", kind="mail")
            wait_until(lambda: not outbox.count("sink = 'orders'"))
            shop.touch(f"mail-{number - 1}" if written else "go")
            written.append(number)
            return 2 in shop.numbers()

        written = []
        wait_until(has_run_under_a_lag, interval=0.1, timeout=60)
        shop.touch(f"mail-{written[-1]}")
    assert order_of(shop, ["quick"]) == {"quick": [1, 2]}


def test_a_failure_that_is_stored_behind_a_parked_job_waits_for_its_own_retry(request, outbox):
    shop = new_shop(request, outbox, "redis")
    route(shop, "billing")
    shop.write({"n": 2}, key="quick")
    with outbox.relay("--sink", "billing"):
        wait_until(lambda: outbox.count("run_at = 'infinity'"))
        outbox.sql(
            "select relay.store_failure('billing', 'orders', 'billing', %s, 'order.made', 'no', '{\"n\": 1}',"
            " key => 'quick', retry_after => '1 hour')",
            uuid4(),
        )
        wait_until(lambda: outbox.count("run_at = 'infinity'") == 2)
    assert outbox.sql("select reason, retry_at > now() + '50 min' from relay.stuck_keys") == [("no", True)]
    assert outbox.sql("select payload ->> 'n' from relay.outbox order by id") == [("1",), ("2",)]
    assert not shop.notes("begun")
