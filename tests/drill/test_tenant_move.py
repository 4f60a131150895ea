"""A tenant moves between two servers that feed the same brokers, by the manual's commands, while relays are killed."""

import json
import os
import re
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.harness.outbox import Outbox
from tests.harness.redis_sinks import payloads
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs, migrate, new_cluster, new_database
from tests.servers.proxy import FaultProxy

pytestmark = pytest.mark.long

PAGE = (Path(__file__).parents[2] / "docs/operations/scaling.md").read_text()
MOVING = 7
WRITE = "insert into relay.outbox (kind, key, payload, headers) values ('made', %s, %s, %s)"


class Application:
    """Writes numbered events for each tenant, to the database that `homes` names."""

    def __init__(self, homes):
        self.homes, self.written = homes, Counter()
        self.stop = threading.Event()
        self._lock = threading.Lock()

    def run(self):
        with ExitStack() as stack:
            connections = {url: stack.enter_context(autocommit(url)) for url in set(self.homes.values())}
            while not self.stop.wait(0.05):
                with self._lock:
                    for tenant, url in self.homes.items():
                        for key in (f"{tenant}-{n}" for n in range(3) if url):
                            event = json.dumps([key, self.written[key]])
                            connections[url].execute(WRITE, (key, event, json.dumps({"tenant": tenant})))
                            self.written[key] += 1

    def route(self, tenant, url):
        """Send the tenant's writes to `url`, or stop them with None."""
        with self._lock:
            self.homes[tenant] = url

    def wait_for_writes(self, tenant):
        goal = self.written[f"{tenant}-0"] + 30
        wait_until(lambda: self.written[f"{tenant}-0"] >= goal, timeout=60)


def commands():
    """The page's shell commands, with one script for each step."""
    blocks = [re.sub(r"(?m)^ *\$ ", "", block) for block in re.findall(r"(?s)```console\n(.*?)```", PAGE)]
    return [blocks[0], *blocks[1].split("\n", 1), *blocks[2:]]


def run_script(old, new, script):
    path = os.pathsep.join([str(Path(sys.executable).parent), str(find_programs(DEFAULT_VERSION)), os.defpath])
    env = {**os.environ, "PATH": path, "OLD": old.url, "NEW": new.url}
    return subprocess.check_output(["/bin/sh", "-ec", script], env=env, cwd=old.folder, text=True).strip()


def by_key(values):
    found = defaultdict(list)
    for key, number in map(json.loads, values):
        found[key].append(number)
    return found


def test_nothing_is_lost_or_reordered(outbox, kafka, redis_url, redis_client, tmp_path):
    count_unsent, hold, count_in_flight, copy, cancel, _ = commands()
    topic = kafka.new_topic(partitions=3)
    with ExitStack() as stack:
        cluster = stack.enter_context(new_cluster())
        stack.enter_context(cluster.run())
        migrate(cluster.url())
        old, new = outbox, Outbox(cluster.url(), tmp_path, outbox.broker)
        proxy = stack.enter_context(FaultProxy.before(redis_url))
        for database, url in ((old, proxy.url(redis_url)), (new, redis_url)):
            sinks = {
                "orders": {"type": "redis-stream", "url": url},
                "events": {"type": "kafka", "topic": topic, "client": kafka.client},
            }
            routes = [{"kind": "*", "sink": name} for name in sinks]
            database.configure(
                sinks, routes=routes, order="key", shards=4, lease="6s", send_timeout="3s", batch_messages=200
            )
        relays = {one.url: stack.enter_context(one.relay()) for one in (old, new)}

        def kill_relay(database):
            relays[database.url].kill()
            relays[database.url] = stack.enter_context(database.relay())

        shell = partial(run_script, old, new)
        for tenant, name in ((MOVING, "soon"), (MOVING, "later"), (1, "stays")):
            old.insert(
                kind=name, payload=json.dumps([name, 0]), headers=json.dumps({"tenant": tenant}), run_at="2999-01-01"
            )
        scheduled = "select sink, message_id, run_at from relay.outbox where kind = 'later' order by sink"
        before = old.sql(scheduled)
        application = Application({1: old.url, MOVING: old.url, 9: new.url})
        writer = stack.enter_context(ThreadPoolExecutor(1)).submit(application.run)
        stack.callback(application.stop.set)
        application.wait_for_writes(MOVING)

        # The move begins with a backlog, and with a claim whose relay dies.
        proxy.stall()
        application.wait_for_writes(MOVING)
        application.route(MOVING, None)
        assert shell(count_unsent) != "0"
        wait_until(lambda: old.count("sink = 'orders'", table="claims"), timeout=60)
        kill_relay(old)
        proxy.resume()
        wait_until(lambda: shell(count_unsent) == "0", timeout=120, interval=0.3)

        shell(hold)
        old.sql("update relay.outbox set run_at = now() where kind = 'soon'")
        wait_until(lambda: old.count("kind = 'soon' and state = 'held'", table="messages") == 2, timeout=60)
        kill_relay(old)
        wait_until(lambda: shell(count_in_flight) == "0", timeout=120, interval=0.3)
        shell(copy)
        kill_relay(new)
        shell(cancel)
        application.route(MOVING, new.url)
        assert old.run_relay("release-hold", "1").returncode == 0
        application.wait_for_writes(MOVING)
        kill_relay(new)
        application.wait_for_writes(MOVING)
        application.stop.set()
        writer.result()

        assert (old.sql(scheduled), new.sql(scheduled)) == ([], before)
        for database in (old, new):
            assert database.run_relay("messages", "now", "--state", "later", "--yes").returncode == 0
            database.wait_until_empty(120)
            assert database.count(table="dead") == 0

    expected = {key: list(range(count)) for key, count in application.written.items()}
    expected |= {"soon": [0], "later": [0], "stays": [0]}
    assert by_key(payloads(redis_client)) == expected
    # Without `exactly_once`, Kafka can get a killed relay's batch twice.
    in_kafka = by_key(record.value for record in kafka.read(topic))
    assert {key: list(dict.fromkeys(numbers)) for key, numbers in in_kafka.items()} == expected


def test_a_split_sends_each_scheduled_job_once(outbox, own_postgres, redis_url, redis_client):
    _, hold, _, copy, cancel, empty = commands()
    sinks = {"orders": {"type": "redis-stream", "url": redis_url}}
    outbox.configure(sinks)
    for tenant in (1, MOVING):
        outbox.insert(50, payload=str(tenant), headers=json.dumps({"tenant": tenant}), run_at="2999-01-01")
    with new_database(own_postgres.cluster.url(), "template0") as url:
        new = Outbox(url, outbox.folder, outbox.broker)
        for script in (hold, 'pg_dump -Fc "$OLD" | pg_restore -d "$NEW"', f"{empty.strip()} --yes"):
            run_script(outbox, new, script)
        new.configure(sinks)
        assert new.run_relay("release-hold", "1").returncode == 0
        run_script(outbox, new, copy + cancel)
        for database in (outbox, new):
            assert database.run_relay("messages", "now", "--state", "later", "--yes").returncode == 0
            with database.relay():
                database.wait_until_empty()
    assert payloads(redis_client) == [b"1"] * 50 + [b"7"] * 50
