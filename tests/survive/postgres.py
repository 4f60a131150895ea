"""A primary and a standby that can fail and swap roles, and an application whose messages go through them to Redis."""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
import signal
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo

from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.harness.standby_recipe import RECIPE
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.packages import run_quietly
from tests.servers.pgbouncer import run_pgbouncer
from tests.servers.postgres import migrate, new_cluster
from tests.servers.standby import STANDBY_NAME

RATE = 20
"""Transactions a second. Each writes an order and a message for each sink."""
KEYS = 10
SINKS = {"ordered": {"order": "key", "shards": 8}, "unordered": {}}
WORKERS = 4
WRITE = """
with made as (insert into public.orders values (%(n)s))
insert into relay.outbox (kind, key, payload) values ('made', %(key)s, to_json(%(n)s::bigint))
"""


class Node:
    """One of the two servers."""

    def __init__(self, cluster):
        self.cluster, self._running = cluster, ExitStack()
        self.url = cluster.url()

    def start(self, **settings):
        settings = {"wal_keep_size": "256MB", "wal_retrieve_retry_interval": "100ms", **settings}
        self._server = self._running.enter_context(self.cluster.run(**settings))

    def follow(self, primary):
        self.start(primary_conninfo=f"{primary.url}?application_name={STANDBY_NAME}")

    def stop(self):
        self._running.close()

    def sql(self, text, *parameters):
        with psycopg.connect(self.url, autocommit=True) as conn:
            cursor = conn.execute(text, parameters or None)
            return cursor.fetchall() if cursor.description is not None else []

    def freeze(self):
        """Each of the server's processes has a process group of its own."""
        self._server.freeze()
        self._signal_children(signal.SIGSTOP)

    def kill(self):
        self.freeze()
        self._signal_children(signal.SIGKILL)
        # The postmaster has no connection, and only it can free the shared memory.
        os.kill(self._server.pid, signal.SIGQUIT)
        self.stop()

    def _signal_children(self, number):
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                if int(stat.read_text().rpartition(")")[2].split()[1]) == self._server.pid:
                    os.kill(int(stat.parent.name), number)


class Site:
    """The servers, the writer and the relays. `committed` has the numbers of the orders that the writer saw commit."""

    def __init__(self, stack, folder, redis_url, redis_client, *, timeout, **sink_keys):
        self._stack, self._redis, self._numbers = stack, redis_client, itertools.count()
        self._poolers, self.relays, self.committed = [], [], set()
        cluster = stack.enter_context(new_cluster())
        self.primary = Node(cluster)
        self.standby = Node(replace(cluster, data=cluster.data.with_name("second"), port=free_port()))
        for node in (self.primary, self.standby):
            stack.callback(node.stop)
        self.primary.start()
        migrate(self.primary.url)
        self.primary.sql("create table public.orders (n bigint)")
        self._outbox = Outbox(self.primary.url, folder, ScriptedBroker(folder))
        self._outbox.configure(
            {name: {"type": "redis-stream", "url": redis_url, "stream": name, **keys} for name, keys in SINKS.items()},
            routes=[{"kind": "*", "sink": name} for name in SINKS],
            database={"timeout": timeout},
            workers=WORKERS,
            **sink_keys,
        )
        self.rebuild_standby()

    def rebuild_standby(self):
        cluster = self.standby.cluster
        shutil.rmtree(cluster.data, ignore_errors=True)
        options = ["--dbname", self.primary.url, "--pgdata", cluster.data, "--checkpoint=fast", "--no-sync"]
        run_quietly(cluster.programs / "pg_basebackup", *options, user=cluster.user)
        (cluster.data / "standby.signal").touch()
        self.standby.follow(self.primary)
        self.wait_for_standby()

    def wait_for_standby(self):
        wait_until(lambda: self.primary.sql("select from pg_stat_replication where state = 'streaming'"), timeout=120)

    def use_recipe(self):
        for line in RECIPE.splitlines():
            self.primary.sql(line)
        wait_until(lambda: self.primary.sql("select from pg_stat_replication where sync_state = 'sync'"))
        wait_until(lambda: self.primary.sql("show synchronous_commit") == [("local",)])

    def add_relay(self, role, *, pooled):
        """Start a relay with a role of its own. PgBouncer's pool is too large to be what bounds its backends."""
        self.primary.sql(f"create role {role} login in role relay_worker")
        ports = f"{self.primary.cluster.port},{self.standby.cluster.port}"
        own = make_conninfo(self.primary.url, user=role)
        urls = {"url": make_conninfo(own, host=f"{LOCALHOST},{LOCALHOST}", port=ports, target_session_attrs="primary")}
        if pooled:
            url, pooler = self._stack.enter_context(run_pgbouncer("1.24", own, pool_size=100))
            self._poolers.append(pooler)
            urls = {"url": url, "listen_url": urls["url"]}
        self.relays.append(self._stack.enter_context(self._outbox.relay(**urls)))

    def promote(self):
        """Do what a cluster manager does: promote, end the wait for a standby, and point the poolers there."""
        self.primary, self.standby = self.standby, self.primary
        self.primary.sql("alter system reset synchronous_standby_names")
        self.primary.sql("select pg_reload_conf()")
        assert self.primary.sql("select pg_promote()") == [(True,)]
        for pooler in self._poolers:
            file = Path(pooler.process.args[-1])
            file.write_text(re.sub(r"\bport=\d+", f"port={self.primary.cluster.port}", file.read_text()))
            os.kill(pooler.pid, signal.SIGHUP)

    def start_writer(self):
        """Write to the current primary until it fails, or the event that is returned is set."""
        stop, conn = threading.Event(), psycopg.connect(self.primary.url, autocommit=True)

        def write():
            with suppress(psycopg.OperationalError), conn:
                while not stop.wait(1 / RATE):
                    n = next(self._numbers)
                    conn.execute(WRITE, {"n": n, "key": str(n % KEYS)})
                    self.committed.add(n)

        threading.Thread(target=write, daemon=True).start()
        self._stack.callback(stop.set)
        return stop

    def orders(self):
        return {n for (n,) in self.primary.sql("select n from public.orders")}

    def catch_up(self):
        """Wait until one more order, and all before it, have left the outbox. Return the orders, and the seconds until
        the first delivery and until all had left.
        """
        began, before = time.monotonic(), len(self.committed)
        delivered = sum(self._redis.xlen(sink) for sink in SINKS)
        wait_until(lambda: len(self.committed) > before, what="a write")
        orders = self.orders()
        wait_until(lambda: sum(map(self._redis.xlen, SINKS)) > delivered, timeout=180, interval=0.1, what="a delivery")
        resumed = time.monotonic() - began
        waiting = "select from relay.outbox where payload::text::bigint <= %s limit 1"
        wait_until(lambda: not self.primary.sql(waiting, max(orders)), timeout=180, interval=0.2, what="the backlog")
        return orders, resumed, time.monotonic() - began

    def received(self, sink):
        """The numbers in a sink's stream, in its order."""
        return [json.loads(fields[b"payload"]) for _, fields in self._redis.xrange(sink)]

    def lost(self, orders):
        return sum(len(orders - set(self.received(sink))) for sink in SINKS)

    def repeated(self):
        return sum(count - 1 for sink in SINKS for count in Counter(self.received(sink)).values())

    def is_in_order(self):
        firsts = list(dict.fromkeys(self.received("ordered")))
        return all((numbers := [n for n in firsts if n % KEYS == key]) == sorted(numbers) for key in range(KEYS))


@contextmanager
def site(folder, redis_url, redis_client, **settings):
    with ExitStack() as stack:
        yield Site(stack, folder, redis_url, redis_client, **settings)
