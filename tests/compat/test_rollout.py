"""Writers never stop for an upgrade. Nor do relays, unless `relay migrate` says that they are too old."""

import json
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from psycopg.conninfo import make_conninfo

from tests.compat.deployment import SHORT_LEASE, copies, deploy, in_stream
from tests.compat.releases import DOCUMENTED, TOO_OLD, TREE, install, side_by_side, too_old
from tests.harness.facts import Facts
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


def assert_all_arrives_once_and_in_order(deployment, sinks, redis_client, kafka):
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


@side_by_side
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
            wait_for_deliveries(deployment, relays.enter_context(deployment.relay(release)), sinks)
            for command in ("migrate", "apply", "status"):
                deployment.must(release, command)
        assert_all_arrives_once_and_in_order(deployment, sinks, redis_client, kafka)


@too_old
def test_old_relays_are_stopped_first_and_writers_go_on(release, database_url, tmp_path, sinks, redis_client, kafka):
    deployment = deploy(release, database_url, tmp_path, sinks)
    with ExitStack() as relays:
        with writing(deployment, sinks):
            with deployment.relay(release) as old:
                wait_for_deliveries(deployment, old, sinks)
                refused = deployment.run(TREE, "migrate")
                assert (refused.returncode, refused.stderr) == (1, Facts("before 1.24 ... Stop ... 1.25.2"))
                wait_for_deliveries(deployment, old, sinks)
                old.server.stop()
            deployment.must(TREE, "migrate")
            for command in ("run --drain", "apply", "migrate"):
                refused = deployment.run(release, *command.split())
                assert (refused.returncode, refused.stderr) == (1, Facts("newer than this release"))
            wait_for_deliveries(deployment, relays.enter_context(deployment.relay(TREE)), sinks)
        assert_all_arrives_once_and_in_order(deployment, sinks, redis_client, kafka)


@pytest.mark.long
def test_old_relays_keep_delivering_by_way_of_the_named_release(database_url, tmp_path, sinks, redis_client, kafka):
    deployment = deploy(install(TOO_OLD), database_url, tmp_path, sinks)
    with ExitStack() as relays:
        with writing(deployment, sinks):
            relay = relays.enter_context(deployment.relay(deployment.release))
            for version in (install(DOCUMENTED), TREE):
                wait_for_deliveries(deployment, relay, sinks)
                deployment.must(version, "migrate")
                successor = relays.enter_context(deployment.relay(version))
                wait_for_deliveries(deployment, successor, sinks)
                relay.server.stop()
                relay = successor
        assert_all_arrives_once_and_in_order(deployment, sinks, redis_client, kafka)
