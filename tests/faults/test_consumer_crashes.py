"""Consumers are killed, frozen and rebalanced, and their PostgreSQL is stopped, while one job in ten fails."""

import os
import signal
import time
from contextlib import ExitStack

import psycopg
import pytest

from relay import first_delivery
from tests.harness.consuming import BROKERS, Shop, new_broker
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import migrate, new_cluster

APPLICATION = "TEST_APPLICATION_URL"
KEYS, JOBS_IN_A_STEP = 40, 200
LEASE_S = 6


def charge(message):
    number = message.payload
    if number % 10 == number // KEYS % 10 and message.attempts == 1:
        raise RuntimeError
    with (
        psycopg.connect(os.environ[APPLICATION]) as conn,
        first_delivery(conn, "billing", message.message_id) as is_first,
    ):
        if is_first:
            conn.execute("insert into effects (key, number) values (%s, %s)", [message.key, number])
    time.sleep(0.02)


@pytest.mark.timeout(280)
@pytest.mark.parametrize("broker", BROKERS)
@pytest.mark.parametrize("ordered", [True, pytest.param(False, marks=pytest.mark.long)])
def test_no_job_is_lost_keys_stay_in_order_and_each_takes_effect_once(
    request, tmp_path, relay_database_url, broker, ordered
):
    with ExitStack() as stack:
        application = stack.enter_context(autocommit(relay_database_url))
        application.execute("create table effects (nth bigserial, key text, number integer)")
        cluster, database = stack.enter_context(new_cluster()), stack.enter_context(ExitStack())
        database.enter_context(cluster.run())
        migrate(cluster.url())
        outbox = Outbox(cluster.url(), tmp_path, ScriptedBroker(tmp_path))
        handlers = {"*": f"{__name__}:charge"}
        real = new_broker(request, broker, ordered=ordered, partitions=4)
        shop = Shop(outbox, real, ordered=ordered, short_lease=True, handlers=handlers, concurrency=3)
        outbox.environment[APPLICATION] = relay_database_url
        stack.enter_context(outbox.relay("--sink", "orders"))
        written = 0

        def consumer():
            return stack.enter_context(outbox.relay("--sink", "billing"))

        def effects():
            return application.execute("select count(*) from effects").fetchone()[0]

        def get_busy():
            """Write more jobs, and return while they run."""
            nonlocal written
            before = effects()
            outbox.sql(
                "insert into relay.outbox (kind, key, payload)"
                " select 'charge', n %% %s, to_json(n) from generate_series(%s::int, %s::int) n",
                *(KEYS, written, written + JOBS_IN_A_STEP - 1),
            )
            written += JOBS_IN_A_STEP
            wait_until(lambda: effects() >= before + 30, timeout=90)

        first = consumer()
        get_busy()
        second = consumer()
        get_busy()
        first.kill()
        third = consumer()
        get_busy()

        # Both, so that whichever has the work is frozen with it.
        for frozen in (second, third):
            frozen.signal(signal.SIGSTOP)
        fourth = consumer()
        time.sleep(LEASE_S + 2)
        for frozen in (second, third):
            frozen.signal(signal.SIGCONT)
        get_busy()

        database.close()
        second.kill()
        time.sleep(2)
        database.enter_context(cluster.run())
        get_busy()
        fourth.signal(signal.SIGTERM)

        wait_until(lambda: effects() >= written, timeout=120, interval=0.2, what="all jobs taking effect")
        shop.wait_until_finished()
        assert outbox.count(table="dead") == 0
        assert third.events("thread_failed") == []
        by_key = application.execute("select key, array_agg(number order by nth) from effects group by key").fetchall()
    expected = {str(key): list(range(key, written, KEYS)) for key in range(KEYS)}
    assert {key: numbers if ordered else sorted(numbers) for key, numbers in by_key} == expected
