"""A busy 1.25.2 whose file does not mention order is upgraded and rolled back, and no message is lost or stranded."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count

import pytest

from tests.compat.deployment import copies, deploy, in_stream
from tests.compat.releases import DOCUMENTED, TREE, install
from tests.servers.base import autocommit, wait_until

pytestmark = pytest.mark.timeout(900)

HANDLERS = """
import os

def run(message):
    name = message.payload[0]
    if name.startswith(("retrying", "dead")) and not os.path.exists("repaired"):
        raise RuntimeError("not yet")
    with open("ran", "a") as file:
        file.write(name + "\\n")
"""
WRITE = """
with written as (insert into written values (%(name)s))
insert into relay.outbox (kind, key, payload, max_attempts)
select kind, %(key)s, json_build_array(%(name)s::text, %(key)s::text), %(max_attempts)s::integer
  from unnest(array['stream.made', 'jobs.made']) as kind
"""
FAILING = 5


@contextmanager
def writing(deployment):
    is_stopped = threading.Event()

    def write():
        with autocommit(deployment.url) as conn:
            for number in range(FAILING):
                conn.execute(WRITE, {"name": f"retrying:{number}", "key": str(number), "max_attempts": 100_000})
                conn.execute(WRITE, {"name": f"dead:{number}", "key": str(number), "max_attempts": 1})
            for number in count():
                conn.execute(WRITE, {"name": f"plain:{number}", "key": str(number % 20), "max_attempts": None})
                if is_stopped.wait(0.02):
                    return

    deployment.sql("create table written (name text)")
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            is_stopped.set()
        writer.result()


def wait_for_deliveries(relay):
    def delivered():
        return [relay.metric("relay_messages_total", sink=sink, outcome="delivered") for sink in ("stream", "jobs")]

    before = delivered()
    wait_until(lambda: all(now > then for now, then in zip(delivered(), before, strict=True)), timeout=90, interval=0.2)


def shards(deployment):
    return {number for (number,) in deployment.sql("select shards from relay.sinks where name in ('stream', 'jobs')")}


@pytest.mark.parametrize(
    "way_back",
    ["reshard", pytest.param("state the order", marks=pytest.mark.long), pytest.param(None, marks=pytest.mark.long)],
    ids=["applied, resharded", "applied, stated", "not applied"],
)
def test_up_and_back_again(way_back, database_url, tmp_path, redis_url, redis_client):
    old = install(DOCUMENTED)
    (tmp_path / "handlers.py").write_text(HANDLERS)
    sinks = {
        "stream": {"type": "redis-stream", "url": redis_url},
        "jobs": {"type": "local", "handlers": {"*": "handlers:run"}},
    }
    deployment = deploy(old, database_url, tmp_path, sinks)
    with ExitStack() as relays:
        with writing(deployment):
            first = relays.enter_context(deployment.relay(old))
            wait_until(lambda: deployment.count("dead") == FAILING and deployment.count("outbox", "attempts > 0"))
            deployment.must(TREE, "migrate")
            new = relays.enter_context(deployment.relay(TREE))
            wait_for_deliveries(new)
            assert shards(deployment) == {0}
            if way_back is not None:
                deployment.must(TREE, "pause", "stream", "--reason", "to have a backlog")
                wait_until(lambda: deployment.count("outbox", "sink = 'stream'") > 20)
                deployment.must(TREE, "apply")
                deployment.must(TREE, "resume", "stream")
                assert shards(deployment) == {64}
                wait_for_deliveries(new)
            first.server.stop()
            wait_for_deliveries(new)

            if way_back == "reshard":
                for sink in sinks:
                    deployment.must(TREE, "reshard", sink, "0", "--yes")
            elif way_back == "state the order":
                deployment.configure({name: {**keys, "order": "key"} for name, keys in sinks.items()})
            second = relays.enter_context(deployment.relay(old))
            new.server.stop()
            wait_for_deliveries(second)
            deployment.must(old, "apply")
            (tmp_path / "repaired").touch()
            deployment.must(old, "dead", "requeue", "--all", "--yes")
        wait_until(lambda: deployment.count("outbox") == 0, timeout=90, interval=0.1)
    written = {name for (name,) in deployment.sql("select name from written")}
    assert (deployment.count("dead"), deployment.count("stuck_keys")) == (0, 0)
    assert copies(in_stream(redis_client, "stream")) == dict.fromkeys(written, 1)
    assert set((tmp_path / "ran").read_text().split()) == written
