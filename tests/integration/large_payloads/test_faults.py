"""Large messages among small ones reach SQS and Kafka, while relays are killed and the storage restarts."""

import random
import sys
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from hashlib import sha256
from pathlib import Path

import boto3
import psutil
import pytest

from sinks.large_payloads import resolve
from tests.harness.buckets import extended_client_reads
from tests.servers import forked
from tests.servers.base import LOCALHOST, free_port, port_open, run_server, wait_until
from tests.servers.lasting_s3 import BUCKET
from tests.servers.moto import KEYS

LARGE, SMALL, BYTES, FAULTS = 200, 20_000, 5_000_000, 12
MOST_MEMORY = 400 * 2**20
"""A bound in bytes for one relay. The large messages of its two sinks have five times as much."""
WRITE = """
insert into relay.outbox (kind, key, payload)
select 'made', 'k' || n %% 97,
       json_build_array(n, case when n %% %s = 0 then repeat('é' || md5(n::text), %s / 34 + 1) end)
  from generate_series(1, %s) n
"""


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_every_message_arrives_in_order_and_byte_for_byte(outbox, kafka, elasticmq, tmp_path, monkeypatch):
    monkeypatch.setattr(forked, "enabled", False)  # A fork's memory would include the libraries of all other sinks.
    port, folder = free_port(), tmp_path / "objects"
    client = {**KEYS, "region_name": "us-east-1", "endpoint_url": f"http://{LOCALHOST}:{port}"}
    queue, topic = elasticmq.new_queue(fifo=True), kafka.new_topic(partitions=3)
    outbox.configure(
        {
            "queue": {"type": "sqs", "queue": queue, "client": elasticmq.client},
            "topic": {"type": "kafka", "topic": topic, "client": kafka.client},
        },
        routes=[{"kind": "*", "sink": name} for name in ("queue", "topic")],
        database={"timeout": "60s"},
        order="key",
        shards=8,
        batch_messages=1000,
        send_timeout="5s",
        lease="10s",
        large_payloads={"bucket": BUCKET, "client": client},
    )
    outbox.sql(WRITE, (LARGE + SMALL) // LARGE, BYTES, LARGE + SMALL)
    written = outbox.sql(
        "select message_id::text, key, encode(sha256(convert_to(payload::text, 'UTF8')), 'hex'),"
        " octet_length(payload::text) from relay.outbox where sink = 'queue' order by id"
    )
    assert (len(written), sum(size > BYTES for *_, size in written)) == (LARGE + SMALL, LARGE)

    def stored():
        return [path for path in folder.glob("*/*/*") if path.suffix != ".part"]

    def progresses(goal):
        for relay in relays:
            with suppress(psutil.Error):
                memory.append(psutil.Process(relay.pid).memory_info().rss)
        return len(stored()) >= goal

    def start_storage():
        argv = [sys.executable, "-m", "tests.servers.lasting_s3", str(port), str(folder)]
        env, cwd = {"AWS_EC2_METADATA_DISABLED": "true"}, Path(__file__).parents[3]
        return stack.enter_context(run_server(argv, ready=lambda: port_open(port), name="s3", env=env, cwd=cwd))

    chance, memory = random.Random(1), []
    with ExitStack() as stack:
        storage = start_storage()
        relays = [stack.enter_context(outbox.relay(wait=False)) for _ in range(2)]
        everyone = [*relays]
        for fault in range(1, FAULTS + 1):
            wait_until(lambda goal=2 * LARGE * fault // (FAULTS + 1): progresses(goal), timeout=300, interval=0.1)
            if fault % 3 == 0:
                storage.kill()
                storage = start_storage()
            else:
                relays.pop(chance.randrange(2)).kill()
                relays.append(stack.enter_context(outbox.relay(wait=False)))
                everyone.append(relays[-1])
        wait_until(lambda: progresses(0) and outbox.is_empty(), timeout=600, interval=0.5)
        logs = "".join(relay.server.log.read_text() for relay in everyone)
        assert ("cannot be stored" in logs, outbox.count(table="dead")) == (True, 0)
        assert (len(stored()), max(memory) < MOST_MEMORY) == (2 * LARGE, True), max(memory)

        (taken,) = extended_client_reads(elasticmq.url, client["endpoint_url"], queue, timeout=900)
        from_queue = [(one["attributes"]["message_id"], one["sha256"]) for one in taken]
        with closing(boto3.client("s3", **client)) as s3:
            from_topic = [
                (
                    one.headers["message_id"].decode(),
                    sha256(resolve(one.value, one.headers, s3, bucket=BUCKET)).hexdigest(),
                )
                for one in kafka.read(topic, timeout=120)
            ]
    keys = {message_id: key for message_id, key, *_ in written}

    def by_key(messages):
        """Each key's messages without the copies that follow a crash. A copy with other bytes would stay."""
        found = defaultdict(list)
        for message_id, digest in dict.fromkeys(messages):
            found[keys[message_id]].append((message_id, digest))
        return found

    expected = by_key((message_id, digest) for message_id, _, digest, _ in written)
    assert by_key(from_queue) == expected
    assert by_key(from_topic) == expected
    print(f"SQS: {len(from_queue)} messages, Kafka: {len(from_topic)}, most memory: {max(memory) >> 20} MiB")
