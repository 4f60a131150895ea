"""Two relays send in order to a cluster whose leader fails. They have the default timeouts.

Each fault lasts until delivery has resumed without the leader. `pytest -s` shows what each fault cost.
No test asserts a time.
"""

from __future__ import annotations

import json
import os
import random
import re
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import psycopg
import pytest

from tests.crash.__main__ import HEAD, database, out_of_order
from tests.crash.brokers import Copy, section
from tests.crash.load import Writers
from tests.crash.relays import Launch, Relays
from tests.servers.base import wait_until
from tests.survive import clusters
from tests.survive.network import CLIENTS, network

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

RELAYS = 2
RATE = 50
"""Messages a second, to each sink."""
BATCH = 100
CLUSTERS = {
    "kafka": clusters.Kafka,
    "rabbitmq": clusters.RabbitMq,
    "nats-2.10": partial(clusters.Nats, "2.10"),
    "nats-newest": partial(clusters.Nats, "newest"),
    "sentinel": clusters.Sentinel,
}


@contextmanager
def killed(node, peers):
    for server in node.servers:
        server.kill()
    try:
        yield
    finally:
        node.start()


@contextmanager
def frozen(node, peers):
    with ExitStack() as stack:
        for server in node.servers:
            server.freeze()
            stack.callback(server.thaw)
        yield


@contextmanager
def cut_from_peers(node, peers):
    """The relays still reach it, and for a while it takes itself for the leader."""
    node.host.cut_off(peers)
    try:
        yield
    finally:
        node.host.reconnect()


def cut_from_all(node, peers):
    return cut_from_peers(node, [*peers, CLIENTS])


class Deployment:
    """A cluster, and the relays and writers that use it."""

    def __init__(self, cluster, relays, writers, conn):
        self.cluster, self.relays, self.writers, self._conn = cluster, relays, writers, conn

    def catch_up(self):
        """Wait until all that is written up to a second from now is delivered. Return the seconds, by sink."""
        began = time.monotonic()
        time.sleep(1)
        (last,) = self._conn.execute("select last_value from relay.outbox_id_seq").fetchone()
        seconds = {}

        def delivered():
            left = self._conn.execute("select distinct sink from relay.outbox where id <= %s", [last]).fetchall()
            for sink in self.cluster.sinks.keys() - {sink for (sink,) in left}:
                seconds.setdefault(sink, time.monotonic() - began)
            return not left

        wait_until(delivered, timeout=120, interval=0.1, what="the delivery of what waits")
        return seconds

    @contextmanager
    def longest_waits(self):
        """Watch the outbox during a block. Yields the age in seconds of the oldest message that was seen, by sink."""
        longest, done = dict.fromkeys(self.cluster.sinks, 0.0), threading.Event()
        ages = "select sink, date_part('epoch', clock_timestamp() - min(created_at)) from relay.outbox group by sink"

        def watch():
            while not done.wait(0.2):
                for sink, age in self._conn.execute(ages).fetchall():
                    longest[sink] = max(longest[sink], age)

        with ThreadPoolExecutor(1) as pool:
            watching = pool.submit(watch)
            try:
                yield longest
            finally:
                done.set()
            watching.result()

    def connect_to(self, node):
        """Replace relays until one is connected to this node. Those for RabbitMQ and NATS choose theirs at random."""
        connections = ["ss", "--no-header", "--tcp", "--processes", "state", "established", "dst", node.address]
        self.catch_up()
        for _ in range(30):
            if set(re.findall(r"pid=(\d+)", subprocess.check_output(connections, text=True))) - {str(os.getpid())}:
                return
            self.relays.terminate()
            self.relays.left[-1][1].wait(60)
            self.catch_up()
        raise AssertionError("no relay connects to the leader")

    def copies(self, sink):
        return [Copy(*json.loads(payload)) for payload in self.cluster.wait_for(lambda: self.cluster.payloads(sink))]


@pytest.fixture(scope="module", params=CLUSTERS)
def deployment(request, tmp_path_factory):
    cluster, folder = CLUSTERS[request.param](), tmp_path_factory.mktemp(request.param)
    with ExitStack() as stack:
        hosts = stack.enter_context(network(3))
        cluster.start([clusters.Node(host, folder / host.address, stack) for host in hosts])
        url = stack.enter_context(database())
        launch = Launch(folder / "relay.toml", {"RELAY_DATABASE_URL": url})
        text = HEAD
        for sink in cluster.sinks:
            # With one attempt, a failure that counted would leave a dead message.
            text += section(sink, **cluster.keys(sink), order="key", batch_messages=BATCH, max_attempts=1)
            text += f'[[routes]]\nkind = "*"\nsink = "{sink}"\n'
        launch.file.write_text(text)
        relays = stack.enter_context(Relays(url, [launch] * RELAYS, random.Random(1)))
        writers = stack.enter_context(Writers(url, RATE, seed=1))
        yield Deployment(cluster, relays, writers, stack.enter_context(psycopg.connect(url, autocommit=True)))


@pytest.mark.parametrize("fault", [killed, frozen, cut_from_all, cut_from_peers])
def test_delivery_goes_on_without_the_leader(deployment, fault):
    cluster, relays, writers = deployment.cluster, deployment.relays, deployment.writers
    cluster.wait_for(cluster.whole)
    leader = cluster.leader()
    deployment.connect_to(leader)
    before, logged = set(writers.committed), len(relays.log())
    peers = [node.address for node in cluster.nodes if node is not leader]
    try:
        relays.holds(0)  # So that the fault is likely to meet a send.
        with ExitStack() as failing:
            failing.enter_context(fault(leader, peers))
            resumed = deployment.catch_up()
            # A relay that was idle meets the fault later.
            later = [deployment.catch_up() for _ in range(5)]
            with deployment.longest_waits() as at_return:
                failing.close()
                deployment.catch_up()
                cluster.wait_for(cluster.whole)
                written = set(writers.committed)
                deployment.catch_up()
    except TimeoutError as error:
        error.add_note(relays.log()[logged:][-6000:])
        raise

    for sink, exact in cluster.sinks.items():
        copies = deployment.copies(sink)
        counts = Counter(copy.number for copy in copies)
        repeated = sum(count - 1 for number, count in counts.items() if number not in before)
        lost, disordered = len(written - counts.keys()), out_of_order(copies)
        print(
            f"\n{sink}, leader {fault.__name__}: {len(written - before)} messages, {lost} lost, {repeated} repeated,"
            f" {disordered} out of order; resumed after {resumed[sink]:.0f} s,"
            f" then waits of up to {max(one[sink] for one in later):.0f} s, and {at_return[sink]:.0f} s at its return"
        )
        assert (lost, disordered) == (0, 0), json.dumps([copy[:2] for copy in copies])
        # Only what was in flight may be repeated.
        assert repeated <= (0 if exact else RELAYS * BATCH)
        assert counts.keys() <= set(writers.committed), "a message that was rolled back"
    relays.keep_alive()
    assert not relays.ended
