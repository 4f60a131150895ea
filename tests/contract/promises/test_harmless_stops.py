"""Stopping one job harms no other, and leaves no work behind."""

import signal

import pytest

from tests.contract.promises.suite import promise
from tests.harness.consuming import numbered
from tests.harness.disturbing_jobs import HANDLERS
from tests.servers.base import wait_until


def sleeping_queries(outbox):
    where = "datname = current_database() and wait_event = 'PgSleep'"
    return outbox.sql(f"select count(*) from pg_stat_activity where {where}")[0][0]


def time_out_while_logging(shop, outbox, timeouts):
    shop = shop(handlers=HANDLERS, timeout="50ms", concurrency=8, max_attempts=1, lease="1m")
    shop.write_all(numbered(timeouts, **{"for ever": True}), kind="logs")
    with outbox.relay() as relay:
        wait_until(lambda: outbox.count(table="dead") == timeouts, timeout=60 + timeouts, interval=0.2)
        shop.write_all(numbered(20), kind="logs")
        shop.wait_until_finished()
        assert (relay.events("handler_stuck"), relay.healthy()) == ([], True)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    # On a busy machine, some of them may time out too. None may hang.
    assert len(shop.notes()) + outbox.count(table="dead") - timeouts >= 20
    assert shop.notes()


@promise("Stopping", ci=("table",))
def test_timeouts_of_jobs_that_log_without_a_pause_make_no_job_hang(shop, outbox):
    time_out_while_logging(shop, outbox, 64)


@promise("Stopping", ways=("table",), ci=())
@pytest.mark.timeout(900)
def test_2000_timeouts_of_jobs_that_log_without_a_pause_make_no_job_hang(shop, outbox):
    time_out_while_logging(shop, outbox, 2000)


@promise("Stopping", ci=("redis",))
@pytest.mark.parametrize("executor", ["thread", pytest.param("process", marks=pytest.mark.long)])
def test_a_cancelled_job_s_query_ends(shop, outbox, executor):
    shop = shop(handlers=HANDLERS, executor=executor)
    shop.write({"url": outbox.url}, kind="queries")
    with outbox.relay():
        wait_until(lambda: sleeping_queries(outbox), what="the query")
        cancel = ("messages", "cancel", "--running", "--all", "--yes")
        wait_until(lambda: outbox.run_relay(*cancel) and not sleeping_queries(outbox), interval=0.5, what="its end")
        shop.wait_until_finished()
    assert outbox.count(table="dead") == 0


@promise("Stopping", ways=("table",), ci=())
def test_the_query_of_a_job_that_has_lost_its_lease_ends(shop, outbox):
    shop = shop(handlers=HANDLERS, lease="3s", send_timeout="1s")
    shop.write({"url": outbox.url}, kind="queries")
    with outbox.relay():
        wait_until(lambda: sleeping_queries(outbox), what="the query")
        outbox.sql("delete from relay.outbox; delete from relay.claims")
        wait_until(lambda: not sleeping_queries(outbox), what="its end")


@promise("Stopping", ci=("table",))
def test_an_async_job_that_blocks_the_loop_is_named_and_costs_the_others_no_attempt(shop, outbox):
    shop = shop(handlers=HANDLERS, timeout="1500ms", max_attempts=1)
    shop.write({"how": "spins"}, kind="blocks")
    shop.write_all(numbered(5), kind="waits")
    shop.send()
    with outbox.relay() as relay:
        shop.wait_until_finished()
        (event,) = relay.events("event_loop_blocked")
    assert (event["kind"], "disturbing_jobs.py:" in event["place"]) == ("blocks", True)
    assert (outbox.sql("select kind from relay.dead"), len(shop.notes())) == ([("blocks",)], 5)
