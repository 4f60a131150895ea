"""An upgrade needs no downtime: a release's writers and relays run during `relay migrate`, then beside new relays."""

import json
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from psycopg.conninfo import make_conninfo

from tests.compat.deployment import SHORT_LEASE, copies, deploy, in_stream
from tests.compat.releases import TREE, install
from tests.servers.base import wait_until

pytestmark = pytest.mark.timeout(900)

APPLICATION = """
create table written (sink text, name text);
create view pending as select * from relay.outbox;
create function announce(kind text, payload json, key text) returns uuid language sql
  return relay.publish(kind, payload, key);
create role {member} login in role relay_writer;
create role {by_hand} login;
grant usage on schema relay to {by_hand};
grant insert (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key)
   on relay.outbox to {by_hand};
grant insert on written to public
"""
BY_HAND_SINCE_20 = """
grant insert (expires_at, on_duplicate, max_wait) on relay.outbox to {by_hand};
grant usage on sequence relay.outbox_id_seq to {by_hand}
"""
ORDERED = {"order": "key", "shards": 4}


@pytest.fixture
def sinks(redis_url, kafka):
    once = {"exactly_once": True, "client": kafka.client, "lease": "8s", "send_timeout": "4s"}
    sinks = {
        "stream": {"type": "redis-stream", "url": redis_url, "stream": "stream", "workers": 2},
        "ordered": {"type": "redis-stream", "url": redis_url, "stream": "ordered", "strict": True, **ORDERED},
        "once": {"type": "kafka", "topic": kafka.new_topic(partitions=2), **once, **ORDERED},
        "keys": {"type": "file", **ORDERED},
    }
    return {name: SHORT_LEASE | keys for name, keys in sinks.items()}


@contextmanager
def writing(deployment, sinks):
    """Two applications with the release's write library: a member of relay_writer, and a role with its own grants."""
    roles = {name: f"{name}_{uuid4().hex[:12]}" for name in ("member", "by_hand")}
    deployment.sql(APPLICATION.format(**roles))
    if deployment.release.schema >= 20:
        deployment.sql(BY_HAND_SINCE_20.format(**roles))
    program = ("python", "-P", str(Path(__file__).with_name("writer.py")))
    with ExitStack() as stack:
        writers = [
            stack.enter_context(
                deployment.program(
                    deployment.release, *program, name, make_conninfo(deployment.url, user=role), *sinks,
                    ready=lambda name=name: deployment.sql("select from written where name ^@ %s limit 1", name),
                )
            )
            for name, role in roles.items()
        ]  # fmt: skip
        yield
        for writer in writers:
            assert writer.running(), f"an application's transaction failed: {writer.tail()}"
            writer.stop()
            assert writer.process.returncode == 0, writer.tail()


def wait_for_deliveries(deployment, relay, sinks, more=30):
    """Until this relay has delivered so many more messages to each sink."""
    if deployment.release.schema >= 35:
        # All but the youngest relay stand by. So each gets that role in turn, and the versions hand it to each other.
        youngest = "update relay.relays set started_at = clock_timestamp() where worker like %s returning worker"
        wait_until(lambda: deployment.sql(youngest, f"%:{relay.pid}:%"))

    def delivered():
        return [relay.metric("relay_messages_total", sink=sink, outcome="delivered") for sink in sinks]

    before = delivered()
    wait_until(
        lambda: all(now >= then + more for now, then in zip(delivered(), before, strict=True)),
        timeout=90,
        interval=0.2,
        what=f"deliveries of the relay {relay.pid}",
    )


def test_a_rollout_under_load(release, database_url, tmp_path, sinks, redis_client, kafka):
    deployment = deploy(release, database_url, tmp_path, sinks)
    with ExitStack() as relays:
        with writing(deployment, sinks):
            first, second = (relays.enter_context(deployment.relay(release)) for _ in range(2))
            wait_until(second.ready)
            wait_for_deliveries(deployment, first, sinks)
            deployment.must(TREE, "migrate")
            wait_for_deliveries(deployment, first, sinks)
            new = relays.enter_context(deployment.relay(TREE))
            wait_for_deliveries(deployment, new, sinks)
            wait_for_deliveries(deployment, second, sinks)
            second.kill()
            for relay in (first, new):
                wait_for_deliveries(deployment, relay, sinks)
                assert relay.ready()
            if release.schema >= 20:
                wait_for_deliveries(deployment, relays.enter_context(deployment.relay(release)), sinks)
                deployment.must(release, "migrate")
            else:
                first.server.stop()
                deployment.sql("delete from relay.relays where version is null")  # As a minute later.
                wait_until(lambda: "migrate again" not in deployment.must(TREE, "migrate").stderr, interval=1)
                wait_for_deliveries(deployment, new, sinks)
        wait_until(lambda: deployment.sql("select count(*) from pending") == [(0,)], timeout=90, interval=0.1)
    assert deployment.count("dead") == 0

    payloads = {sink: in_stream(redis_client, sink) for sink in ("stream", "ordered")}
    payloads["once"] = [record.value for record in kafka.read(sinks["once"]["topic"])]
    # This sink has no fence: only the first copy of each message counts.
    payloads["keys"] = list(dict.fromkeys(copy["data"] for copy in deployment.in_file("keys")))
    for sink, held in payloads.items():
        written = deployment.sql("select name from written where sink = %s", sink)
        assert copies(held) == {name: 1 for (name,) in written}, sink
        numbers = defaultdict(list)
        for name, key in map(json.loads, held):
            numbers[key].append(int(name.rpartition(":")[2]))
        assert sink == "stream" or all(found == sorted(found) for found in numbers.values()), sink


@pytest.mark.long
class TestBesideRelaysOfSchema2:
    """They mark the rows of their claims, and have another claim log in Kafka."""

    @pytest.fixture
    def deployment(self, database_url, tmp_path, sinks):
        return deploy(install(2), database_url, tmp_path, sinks)

    @contextmanager
    def old_relay(self, deployment):
        """It began before the migration."""
        with deployment.relay(deployment.release) as relay:
            wait_until(lambda: deployment.count("relays"))
            assert "run relay migrate again" in deployment.must(TREE, "migrate").stderr
            yield relay

    @contextmanager
    def frozen(self, deployment, relay):
        """A relay that is frozen inside a transaction would keep its locks."""
        relay.server.freeze()
        deployment.sql(
            "select pg_terminate_backend(pid) from pg_stat_activity"
            " where datname = current_database() and application_name like 'outbox-relay%'"
        )
        yield
        relay.server.thaw()

    def leave_in_doubt(self, deployment, relay, sink, has_arrived):
        with deployment.refusing_settles():
            deployment.sql(f"select relay.publish('{sink}.made', '[\"one\"]', 'k')")
            wait_until(has_arrived, timeout=60, interval=0.1)
            relay.kill()

    def test_an_old_relay_takes_over_the_claim_of_a_new_one(self, deployment, redis_client):
        with self.old_relay(deployment) as old:
            with self.frozen(deployment, old), deployment.relay(TREE) as new:
                self.leave_in_doubt(deployment, new, "stream", lambda: redis_client.xlen("stream"))
            wait_until(lambda: not deployment.count("outbox"))
        assert redis_client.xlen("stream") == 1

    def test_an_old_relay_leaves_doubts_about_kafka_to_a_new_one(self, deployment, sinks, kafka):
        topic = sinks["once"]["topic"]
        with self.old_relay(deployment) as old:
            with self.frozen(deployment, old), deployment.relay(TREE) as new:
                self.leave_in_doubt(deployment, new, "once", lambda: kafka.read(topic))
            wait_until(lambda: "only a newer relay can find out" in old.server.tail(1000), timeout=60)
            with deployment.relay(TREE):
                wait_until(lambda: not deployment.count("outbox"), timeout=60)
        assert len(kafka.read(topic)) == 1

    def test_the_attempt_of_a_killed_old_relay_counts_once(self, deployment, redis_client):
        with self.old_relay(deployment) as old:
            self.leave_in_doubt(deployment, old, "stream", lambda: redis_client.xlen("stream"))
        with deployment.relay(TREE, "--sink", "keys"):
            wait_until(lambda: not deployment.count("claims"))
        assert deployment.sql("select attempts, claim_token from relay.outbox") == [(1, None)]

    def test_the_guards_go_with_the_last_old_relay(self, deployment):
        guards = "select from pg_class, pg_proc where relname ^@ 'rollout' or proname ^@ 'rollout' limit 1"
        with self.old_relay(deployment):
            deployment.must(TREE, "migrate")
            assert deployment.sql(guards)
        assert deployment.must(TREE, "migrate").stderr == ""
        assert not deployment.sql(guards)
