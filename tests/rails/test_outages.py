"""Jobs that are enqueued while PostgreSQL fails, beside those of Sidekiq's own adapter."""

import json
from contextlib import contextmanager

import psycopg
import pytest
import redis
from psycopg.conninfo import conninfo_to_dict

from tests.harness.sidekiq_app import SIDEKIQ
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy

ENQUEUE = "[ShipJob.perform_later, ShipJob.set(wait: 600).perform_later].map(&:provider_job_id)"
END_PAUSE = "OutboxRelay::OwnPool::POOLS.each_value { _1.instance_variable_set(:@paused_until, 0) } && nil"
END_SESSIONS = """
select pg_terminate_backend(pid, 30000) from pg_stat_activity
 where datname = current_database() and pid <> pg_backend_pid()
"""


class Application:
    """The gem's test application, with a proxy before its database."""

    def __init__(self, shell, proxy, database, client):
        self.shell, self.proxy, self.database, self.redis = shell, proxy, database, client

    def __call__(self, code):
        self.redis.lpush("code", code)
        wait_until(lambda: self.redis.exists("results"), what=code)
        return json.loads(self.redis.rpop("results"))

    def console(self):
        return self.shell.sidekiq("ruby test/app/console.rb")

    def in_redis(self):
        jobs = self.redis.lrange("queue:critical", 0, -1) + self.redis.zrange("schedule", 0, -1)
        return sorted(json.loads(job)["jid"] for job in jobs)

    def in_outbox(self):
        rows = self.database.execute("select message_id from relay.outbox order by id")
        return [message_id.hex[:24] for (message_id,) in rows]

    @contextmanager
    def setting(self, name, value):
        """A setting for all sessions. Those that begin in the block keep it, like sessions on a former primary."""
        database = conninfo_to_dict(self.shell.env["PRIMARY_URL"])["dbname"]
        self.database.execute(f'alter database "{database}" set {name} = {value}')
        self.database.execute(END_SESSIONS)
        yield
        self.database.execute(f'alter database "{database}" reset {name}')

    def read_only(self):
        return self.setting("default_transaction_read_only", "on")

    def without_grant(self):
        return self.setting("role", "pg_read_all_data")

    @contextmanager
    def down(self):
        self.proxy.refuse()
        self.proxy.cut()
        yield
        self.proxy.resume()

    @contextmanager
    def frozen(self):
        self.proxy.stall()
        yield
        self.proxy.resume()

    @contextmanager
    def locked(self):
        with self.database.transaction():
            self.database.execute("lock relay.outbox")
            yield

    @contextmanager
    def without_schema(self):
        self.database.execute("alter schema relay rename to gone")
        yield


@pytest.fixture
def app(gem):
    url = gem.env["PRIMARY_URL"]
    with (
        FaultProxy.before(url) as proxy,
        psycopg.connect(url, autocommit=True) as database,
        redis.Redis.from_url(gem.env["REDIS_URL"]) as client,
    ):
        yield Application(gem.at(PRIMARY_URL=proxy.url(url)), proxy, database, client)


@pytest.mark.one_case
@pytest.mark.parametrize("fault", ["down", "read_only", "without_grant", "frozen", "locked"])
def test_jobs_go_to_redis_once_and_later_jobs_to_the_outbox_again(app, fault):
    with app.console():
        written = app(ENQUEUE)
        with getattr(app, fault)():
            pushed = app(f"ShipJob.queue_adapter = :sidekiq; {ENQUEUE}")
            pushed += app(f"ShipJob.queue_adapter = :outbox_relay; {ENQUEUE}")
            app(END_PAUSE)  # The next job meets the fault on a new connection.
            pushed += app(ENQUEUE)
        app(END_PAUSE)
        written += app(ENQUEUE)
    assert (len(pushed), app.redis.zcard("schedule")) == (6, 3)
    assert (app.in_redis(), app.in_outbox()) == (sorted(pushed), written)


@pytest.mark.long
def test_an_outage_is_remembered_and_then_forgotten(app):
    with app.console():
        with app.frozen():
            before = app.proxy.accepted
            app("Array.new(10) { Thread.new { 5.times { ShipJob.perform_later } } }.each(&:join).size")
            assert len(app.in_redis()) == 50
            assert app.proxy.accepted - before <= 10
        wait_until(lambda: app(ENQUEUE) and app.in_outbox(), what="a job in the outbox")


def test_a_job_that_needs_the_database_raises(app):
    with app.console(), app.down():
        for code in (
            "Order.transaction { ShipJob.perform_later }",
            "ShipJob.set(dedupe_key: 1).perform_later",
            "ShipJob.set(key: 1).perform_later",
            "ShipJob.set(outbox_relay: :other).perform_later",
            "OutboxRelay.redis_fallback = false; ShipJob.perform_later",
        ):
            assert app(code).startswith(("ActiveRecord::", "PG::")), code
    assert app.in_redis() == app.in_outbox() == []


@pytest.mark.one_case
@pytest.mark.parametrize("fault", ["read_only", "down", "without_grant", "without_schema"])
def test_a_worker_loses_no_retry_and_no_next_step(app, fault):
    with app.shell.sidekiq(SIDEKIQ), app.console():
        app("OutboxRelay.enabled = false")  # only in the console
        with getattr(app, fault)():
            app("5.times { StepJob.perform_later('first') }")
            wait_until(lambda: app.redis.mget("first", "second") == [b"5", b"5"], what="both steps of each job")
