"""A broker's long job goes on under a claim of the outbox. Redis stands for all brokers."""

import json
import math
from contextlib import closing, contextmanager

import pytest

from relay.config.consume import open_source
from relay.config.load import load
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable
from relay.python_jobs.consuming.fetched import FetchedJob
from relay.python_jobs.consuming.store import Store
from relay.python_jobs.consuming.takeovers import Takeover, Takeovers
from relay.telemetry.metrics import Metrics
from sinks.contract.sources import BrokerLease
from tests.contract.promises.suite import distant_worker
from tests.harness.consuming import Shop, new_broker, numbered
from tests.harness.temporary_roles import role
from tests.servers.base import autocommit, wait_until

QUICK_TAKEOVER = {"lease": "3s", "send_timeout": "1s"}


@pytest.fixture
def shop(request, outbox):
    return lambda **keys: Shop(outbox, new_broker(request, "redis"), **QUICK_TAKEOVER | keys)


def wait_for_takeover(shop):
    shop.wait_for(1, "begun")
    wait_until(lambda: shop.outbox.count("sink = 'billing'", table="claims"), what="the takeover")


@pytest.mark.parametrize("keys", [{"ordered": True}, {"executor": "process", "concurrency": 1}], ids=str)
@pytest.mark.one_case
def test_a_job_that_fails_after_its_takeover_is_retried_before_the_rest_of_its_key(shop, outbox, keys):
    shop = shop(history="1d", **keys)
    shop.write({"n": 0, "until": "go", "fails": 1}, *numbered(2, 1), key="k")
    with role(outbox.url, options="login in role relay_worker") as url, outbox.relay(url=url):
        wait_for_takeover(shop)
        wait_until(lambda: shop.lag() < 3, what="its acknowledgement")
        shop.touch("go")
        shop.wait_until_finished()
    assert [note["attempts"] for note in shop.notes("begun") if json.loads(note["data"])["n"] == 0] == [1, 2]
    assert shop.numbers() == [0, 1, 2] if "ordered" in keys else sorted(shop.numbers()) == [0, 1, 2]


def test_a_cancel_that_still_names_the_broker_s_job_stops_it_for_good(shop, outbox):
    shop = shop()
    shop.write({"n": 0, "until": "never"})
    with outbox.relay():
        wait_for_takeover(shop)
        wait_until(lambda: outbox.count("id is not null", table="running_jobs"))
        # This is all that a cancel does to a job without a row.
        outbox.sql("update relay.running_jobs set cancelled_at = now()")
        shop.wait_until_finished()
    assert (shop.numbers("begun"), outbox.count(table="dead")) == ([0], 0)


def test_a_job_stays_the_broker_s_while_the_database_refuses_its_takeover(shop, outbox):
    shop = shop(ordered=True)
    outbox.sql("alter function relay.store_job_failure rename to away")
    shop.write({"n": 0, "sleeps": 2}, {"n": 1}, key="k")
    with outbox.relay():
        shop.wait_until_finished()
    assert shop.numbers("begun") == shop.numbers() == [0, 1]


@contextmanager
def fetched(shop):
    """Yield the settings of `billing`, and its first record. The broker never learns what has become of that."""
    shop.send()
    settings = load(None, shop.outbox.environment).sinks["billing"]
    with closing(open_source(settings)) as source:
        records = []
        wait_until(lambda: records.extend(source.fetch(1, 0.1)) or records)
        yield settings, FetchedJob(records[0], 0, records[0].message.key)


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.one_case
def test_a_repeated_record_is_not_run_beside_its_takeover(shop, outbox, ordered):
    shop = shop(ordered=ordered)
    shop.write({"n": 0, "text": "é"}, key="ké y", kind="order.ünï")
    with fetched(shop) as (settings, job), closing(Database(outbox.url)) as database:
        Takeovers(database, settings, "cut off").claim(takeover := Takeover({job: None}))
        outbox.sql("update relay.claims set locked_until = now() + interval '1 hour'")
        with outbox.relay():
            shop.wait_until_acknowledged()
    assert (shop.notes("begun"), takeover.claim.messages[0].data) == ([], job.message.data)


def test_a_takeover_whose_commit_has_no_answer_goes_on(shop, outbox, monkeypatch):
    shop = shop()
    shop.write({"n": 0})
    with fetched(shop) as (settings, job), closing(Database(outbox.url)) as database:
        takeovers, takeover, transaction = (
            Takeovers(database, settings, "worker"),
            Takeover({job: None}),
            database.transaction,
        )

        @contextmanager
        def unanswered():
            with transaction() as conn:
                yield conn
            monkeypatch.undo()
            raise DatabaseUnavailable("the connection was lost")

        monkeypatch.setattr(database, "transaction", unanswered)
        with pytest.raises(DatabaseUnavailable):
            takeovers.claim(takeover)
        takeovers.claim(takeover)
    assert (takeover.taken, outbox.sql("select token from relay.claims")) == ([job], [(takeover.claim.token,)])


SLOW_COMMIT = """
create function wait_for_the_test() returns trigger language plpgsql
as $$ begin perform pg_advisory_xact_lock_shared(1); return null; end $$;
create constraint trigger slow_commit after insert on relay.claims deferrable initially deferred
for each row when (new.sink = 'billing') execute function wait_for_the_test()
"""


@pytest.mark.one_case
@pytest.mark.parametrize("executor", ["thread", "process"])
def test_a_job_stops_with_its_lease_if_the_database_is_lost_during_the_takeover_s_commit(
    request, shop, outbox, executor
):
    shop = shop(executor=executor, concurrency=1)
    shop.write({"n": 0, "until": "go"})
    shop.send()
    outbox.sql(SLOW_COMMIT)
    waiting = "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'"
    with autocommit(outbox.url) as holder:
        holder.execute("select pg_advisory_lock(1)")
        with distant_worker(request, shop) as (_, database):
            wait_until(lambda: outbox.sql(waiting), what="the takeover's commit")
            database.stall()
            holder.execute("select pg_advisory_unlock(1)")
            shop.wait_for(1, "failed")
            with outbox.relay():
                shop.wait_for(2, "begun")
                shop.touch("go")
                shop.wait_for(1)
    assert [note["what"] for note in shop.notes(...)][:4] == ["begun", "failed", "begun", "done"]


def test_a_job_that_the_database_refuses_keeps_no_other_from_its_takeover(shop, outbox):
    shop = shop(ordered=True)
    shop.write_all([job | {"key": f"k{job['n']}"} for job in numbered(7, until="go")])
    shop.send()
    outbox.sql("alter table relay.outbox add check (key <> 'k3')")
    with outbox.relay():
        shop.wait_for(7, "begun")
        wait_until(lambda: shop.lag() == 1, what="six takeovers")
        shop.touch("go")
        shop.wait_until_finished()
    assert len(shop.notes("begun")) == len(shop.notes()) == 7


def test_later_records_of_a_key_that_was_taken_over_ask_the_outbox(shop, outbox):
    shop = shop(ordered=True)
    shop.write({"n": 0}, key="k")
    with fetched(shop) as (settings, job):
        store = Store(Database(outbox.url), settings, "worker", Metrics(), lambda: None)
        lease = BrokerLease(math.inf)
        assert not store.may_wait("k", lease)
        store.take_over(Takeover({job: None}))
        store.run(lambda _: bool(store.answers))
    assert (store.may_wait("k", lease), store.may_wait("other", lease)) == (True, False)
