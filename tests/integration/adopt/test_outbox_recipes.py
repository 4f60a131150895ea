"""The recipes of docs/guides/outbox-recipes.md, run as they stand against the real libraries."""

import base64
import json
import re
import tomllib
from collections import defaultdict
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import psycopg
import pytest

from tests.harness.command import Command
from tests.harness.examples import BLOCK
from tests.servers import outboxes
from tests.servers.base import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]  # The first run downloads and compiles.

PAGE = (Path(__file__).parents[3] / "docs/guides/outbox-recipes.md").read_text(encoding="utf-8")
KEYS = [*(f"order-{number}" for number in range(9)), "bestellung-ü"]
PARTITIONS = 6
"""Not a power of two, so that a hash's sign matters."""
FORWARDED = """
select from watermill_offsets_forwarder_topic where offset_acked = (select max("offset") from watermill_forwarder_topic)
"""


class Takeover:
    """One section of the page, on a database and two topics of its own."""

    def __init__(self, name, url, folder, kafka):
        (section,) = (text for text in PAGE.split("\n## ") if text.lower().startswith(name))
        blocks = dict(BLOCK.findall(section))
        self.name, self.url, self.kafka = name, url, kafka
        self.recipe, self.switch = blocks["toml"].replace("localhost:9092", kafka.bootstrap), blocks["sql"]
        self.relay = Command(url, folder)
        self.topics = [kafka.new_topic(partitions=PARTITIONS) for _ in range(2)]
        self.numbers = count()

    def topic_of(self, key):
        return self.topics[KEYS.index(key) % 2 if key else 0]

    def sql(self, text):
        """Run each statement by itself, as psql does, and return the last one's rows."""
        with psycopg.connect(self.url, autocommit=True) as conn:
            for statement in filter(str.strip, text.split(";")):
                cursor = conn.execute(statement.encode())
            return cursor.fetchall() if cursor.description is not None else None

    def records(self):
        return self.kafka.read(*self.topics)

    def draft(self, table):
        """The plan's configuration, after a check of its questions."""
        self.relay.configure("")
        (plan,) = self.relay.json("adopt", "plan", table, "--sink-type", "kafka")["plans"]
        for asked in ("key", "order", "format"):
            assert any(f"which {asked}" in question.lower() for question in plan["questions"]), asked
        return plan["configuration"].replace("${KAFKA_BROKERS}", self.kafka.bootstrap)

    def compare(self, configuration, *arguments):
        """The exit code, and the codes of the differences that count."""
        self.relay.configure(configuration)
        self.relay("apply", "--yes")
        (name,) = tomllib.loads(configuration)["adopt"]
        done = self.relay.run("compare", name, "--wait", "0s", "--json", *arguments)
        assert done.returncode in (0, 3), done.stderr
        found = json.loads(done.stdout)["differences"]
        return done.returncode, {one["code"] for one in found if not one["is_accepted"]}

    @contextmanager
    def running(self, waiting_rows):
        """Run a relay, and after the block until the query `waiting_rows` and the outbox are empty."""
        process = self.relay.start("run")
        try:
            yield
            left = f"{waiting_rows} union all select from relay.outbox"
            wait_until(lambda: not self.sql(left), timeout=120, interval=0.2, what="the delivery of all rows")
        finally:
            process.terminate()
            print(*process.communicate(timeout=60))
        assert self.sql("select from relay.dead") == []

    def assert_once_and_in_order(self, number_of):
        """Each written message has one record, and each key's records are in one partition, in their order."""
        records, by_key = self.records(), defaultdict(list)
        assert sorted(map(number_of, records)) == list(range(next(self.numbers)))
        for record in records:
            by_key[record.key].append(record)
        for key in KEYS:
            assert {one.topic for one in by_key[key.encode()]} == {self.topic_of(key)}
        for found in by_key.values():
            assert len({(one.topic, one.partition) for one in found}) == 1
            assert list(map(number_of, found)) == sorted(map(number_of, found))


@pytest.mark.parametrize("mode", ["polling", "wal"])
def test_eventuate_tram(mode, relay_database_url, tmp_path, kafka):
    site, payloads = Takeover("eventuate", relay_database_url, tmp_path, kafka), []

    def events(rounds):
        for key in [*KEYS, None] * rounds:
            number = next(site.numbers)
            payloads.append(f'{number}: no JSON, \\ "ü" 😀\n' if number % 3 else json.dumps({"number": number}))
            headers = {"number": str(number), "note": 'a "ü"'} | ({"PARTITION_ID": key} if key else {})
            yield {"topic": site.topic_of(key), "payload": payloads[-1], "headers": headers}

    with outboxes.tram_writer(site.url) as write:
        write(list(events(10)))
        outboxes.run_eventuate_cdc(site.url, kafka.bootstrap)
        if mode == "wal":  # That reader needs the plug-in wal2json. It sends the same records, and marks no row.
            site.sql("update eventuate.message set published = 0")
        code, differences = site.compare(site.draft("eventuate.message"))
        assert code == 3
        assert differences >= {"key", "partition", "value"}
        if mode == "wal":
            assert site.compare(site.recipe) == (3, {"resend"})
            site.sql(site.switch)
        assert site.compare(site.recipe) == (0, set())

        write(list(events(25)))
        with site.running("select from eventuate.message where published = 0"):
            for _ in range(10):
                write(list(events(1)))

    site.assert_once_and_in_order(lambda record: int(json.loads(record.value)["headers"]["number"]))
    handled = outboxes.handled_by_tram(kafka.bootstrap, site.topics, len(payloads))
    rows = site.sql("select id, payload from eventuate.message")
    assert sorted((one["id"], one["payload"]) for one in handled) == sorted(rows)
    assert sorted(payload for _, payload in rows) == sorted(payloads)


def test_watermill(relay_database_url, tmp_path, kafka):
    site, payloads = Takeover("watermill", relay_database_url, tmp_path, kafka), []
    watermill = outboxes.Watermill(site.url, tmp_path)

    def event(key):
        number = next(site.numbers)
        payloads.append([b'{"b": 1,  "a":"\\u00fc"}', b"\x00\xff", b"text", b"", None, b"[]", b"1"][number % 7])
        payload = None if payloads[-1] is None else base64.b64encode(payloads[-1]).decode()
        metadata = {"number": str(number), "note": 'a "ü" <b>'} | ({"partition_key": key} if key else {})
        return {"topic": site.topic_of(key), "payload": payload, "metadata": metadata}

    with watermill.writer() as send:

        def write(keys, transaction="", commit=True):
            send({"transaction": transaction, "events": list(map(event, keys)), "commit": commit})

        with watermill.forwarder(kafka.bootstrap):
            for _ in range(10):
                write([*KEYS, None])
            wait_until(lambda: len(site.records()) == len(payloads), timeout=120, what="the forwarder's records")
            draft = site.draft("watermill_forwarder_topic")
            code, differences = site.compare(draft, *(f"--topic={topic}" for topic in site.topics))
            assert code == 3
            assert differences >= {"topic", "key", "value", "header:_watermill_message_uuid"}
            assert site.compare(site.recipe.replace(', partitioner = "fnv1a_random"', "")) == (
                3,
                {"partition", "resend"},
            )
            assert site.compare(site.recipe) == (3, {"resend"})

            # The forwarder goes by transactions, so an unsent row can have a lower offset than the last sent one.
            write(KEYS[:1], "older", commit=False)
            write(KEYS[1:2], "newer", commit=False)
            write(KEYS[:1], "older")
            wait_until(lambda: site.sql(FORWARDED), timeout=120, what="the forwarder's offset")
        write([], "newer")
        # A key's later message can be in the older transaction.
        write(KEYS[:1], "older", commit=False)
        write(KEYS[1:2], "newer")
        write(KEYS[1:2], "older")
        write([*KEYS, None] * 25)

        site.sql(site.switch)
        with site.running("select from watermill_forwarder_topic"):
            for _ in range(10):
                write(KEYS)

    site.assert_once_and_in_order(lambda record: int(record.headers["number"]))
    records = sorted(site.records(), key=lambda record: int(record.headers["number"]))
    assert [record.value for record in records] == payloads
    assert len({record.headers["_watermill_message_uuid"] for record in records}) == len(payloads)


def test_watermill_without_keys(relay_database_url, tmp_path, kafka):
    site = Takeover("watermill", relay_database_url, tmp_path, kafka)
    watermill = outboxes.Watermill(site.url, tmp_path)
    recipe = re.sub(r"(?m)^key = .*\n|,\s+'kafka.tombstone'.*false\)", "", site.recipe)
    events = [{"topic": site.topics[0], "payload": "e30=", "metadata": {"number": str(n)}} for n in range(30)]
    with watermill.writer() as send:
        with watermill.forwarder(kafka.bootstrap, has_keys=False):
            send({"events": events[:20], "commit": True})
            wait_until(lambda: site.sql(FORWARDED), timeout=120, what="the forwarder's offset")
        assert site.compare(recipe) == (3, {"resend"})
        send({"events": events[20:], "commit": True})
    site.sql(site.switch)
    with site.running("select from watermill_forwarder_topic"):
        pass
    assert sorted((int(one.headers["number"]), one.key) for one in site.records()) == [(n, None) for n in range(30)]
