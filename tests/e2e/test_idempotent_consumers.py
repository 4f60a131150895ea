"""The consumers of the guide apply each message once, although a relay sends it twice and a consumer crashes.

They have a database of their own, in which no relay runs.
"""

import json
import re
import tomllib
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from unittest.mock import Mock
from uuid import uuid4

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

from relay import first_delivery, migrate, publish_many
from sinks.local import Message
from tests.harness.command import Command
from tests.servers.base import wait_until
from tests.servers.postgres import new_database

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "idempotent-consumers.md"
HANDLERS = {}
exec("\n".join(re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)), HANDLERS)

MESSAGES = 20
COLUMNS = "kind, key, payload, message_id"


class Crash(Exception):
    """The consumer dies after its commit, before it acknowledges."""


@pytest.fixture
def billing(postgres):
    with new_database(postgres) as url, psycopg.connect(url, autocommit=True) as conn:
        with conn.transaction():
            migrate(conn)
        conn.execute(f"create table accounts as select generate_series(1, {MESSAGES}) as id, 0 as balance")
        conn.execute("grant select, update on accounts to relay_consumer; set role relay_consumer")
        yield conn


def send_twice(url, folder, sink, client):
    """Deliver the messages, put them back as a failover that loses the settle does, and deliver them again."""
    relay = Command(url, folder)
    options = "\n".join(f'"{name}" = {json.dumps(value)}' for name, value in client.items())
    relay.configure(f'[sinks.main]\n{sink}\n[sinks.main.client]\n{options}\n[[routes]]\nkind = "*"\nsink = "main"')
    relay("apply")
    with psycopg.connect(url, autocommit=True) as conn:
        with conn.transaction():
            publish_many(conn, [("paid", {"account": n, "amount": 10}, str(n)) for n in range(1, MESSAGES + 1)])
        conn.execute(f"create temporary table before as select {COLUMNS} from relay.outbox")
        relay("run", "--drain")
        conn.execute(f"insert into relay.outbox ({COLUMNS}) table before")
        relay("run", "--drain")


def balances(conn):
    return [balance for (balance,) in conn.execute("select balance from accounts")]


@pytest.mark.long
def test_kafka(kafka, relay_database_url, billing, tmp_path):
    topic = kafka.new_topic()
    send_twice(relay_database_url, tmp_path, f'type = "kafka"\ntopic = "{topic}"', kafka.client)
    settings = {**kafka.client, "group.id": topic, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    offsets = []

    def consume(count, acknowledger=None):
        with closing(Consumer(settings)) as consumer:
            consumer.assign([TopicPartition(topic, 0)])
            for _ in range(count):
                record = consumer.poll(30)
                offsets.append(record.offset())
                HANDLERS["handle_record"](billing, acknowledger or consumer, record)

    with pytest.raises(Crash):
        consume(1, Mock(commit=Mock(side_effect=Crash)))
    consume(2 * MESSAGES)
    assert offsets == [0, *range(2 * MESSAGES)]
    assert balances(billing) == [10] * MESSAGES


def handle_message(conn, sqs, queue_url, message):
    """The guide's Kafka consumer, with the changes that it describes for SQS."""
    message_id = message["MessageAttributes"]["message_id"]["StringValue"]
    with conn.transaction(), first_delivery(conn, "billing", message_id) as first:
        if first:
            payment = json.loads(message["Body"])
            conn.execute("update accounts set balance = balance + %(amount)s where id = %(account)s", payment)
    sqs.delete_message(QueueUrl=queue_url, ReceiptHandle=message["ReceiptHandle"])


@pytest.mark.long
def test_sqs(elasticmq, relay_database_url, billing, tmp_path):
    queue, sqs = elasticmq.new_queue(), elasticmq.boto()
    send_twice(relay_database_url, tmp_path, f'type = "sqs"\nqueue = "{queue}"', elasticmq.client)
    handled = []

    def receive(**options):
        found = sqs.receive_message(QueueUrl=queue, MessageAttributeNames=["message_id"], **options)
        return found.get("Messages", [])

    def handle_some():
        for message in receive(MaxNumberOfMessages=10):
            handle_message(billing, sqs, queue, message)
            handled.append(message["MessageId"])
        return len(handled) == 2 * MESSAGES

    (first,) = receive(VisibilityTimeout=0)
    with suppress(Crash):
        handle_message(billing, Mock(delete_message=Mock(side_effect=Crash)), queue, first)
    assert sum(balances(billing)) == 10
    wait_until(handle_some, interval=0, what="the messages")
    assert first["MessageId"] in handled
    assert balances(billing) == [10] * MESSAGES


def test_a_job(billing, monkeypatch):
    monkeypatch.setitem(HANDLERS, "pool", Mock(connection=lambda: nullcontext(billing)))
    message = Message.build("paid", {"account": 1, "amount": 10})
    for _ in range(2):
        HANDLERS["credit"].handle(message)
    assert sum(balances(billing)) == 10


def test_the_recipe_for_failures_retries_them_and_keeps_their_keys_in_order(outbox, receiver):
    section = GUIDE.read_text().partition("## Failures in a consumer of your own")[2]
    sinks, recipe = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
    is_waiting, store = recipe.split("\n\n")
    sink = tomllib.loads(sinks.replace("http://billing.internal", receiver.url))["sinks"]["billing"]
    outbox.configure({"billing": sink})
    failures, applied = {2: 2, 5: 1}, []

    def apply(number):
        failures[number] = failures.get(number, 0) - 1
        if failures[number] < 0:
            applied.append(number)
        return failures[number] < 0

    def consume(message_id, key, number):
        waits = cursor.execute(is_waiting, [key]).fetchone()[0]
        if waits or not apply(number):
            error = None if waits else "it failed"
            return cursor.execute(store, [message_id, "paid", key, json.dumps(number), error]).fetchone()[0]
        return "applied"

    records = [(uuid4(), key, number) for number, key in enumerate("aaabc", 1)]
    receiver.answer = lambda request: 422 if request.body == b"5" else 204 if apply(int(request.body)) else 500
    with psycopg.connect(outbox.url, autocommit=True) as conn:
        conn.execute("set role relay_writer")
        cursor = psycopg.RawCursor(conn)
        assert [consume(*one) for one in records] == ["applied", "stored", "stored", "applied", "stored"]
        assert consume(*records[1]) == "duplicate"
        with outbox.relay():
            outbox.wait_until_empty()
        assert consume(uuid4(), "a", 6) == "applied"
    assert applied == [1, 4, 2, 3, 6]
    assert outbox.sql("select message_id from relay.dead") == [(records[4][0],)]
    assert str(records[1][0]) in {request.headers["Idempotency-Key"] for request in receiver.accepted}
