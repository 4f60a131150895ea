"""`relay compare` beside a poller of the team's own. `test_debezium.py` has the real Debezium."""

import json
import re
import time
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from tests.command import Command
from tests.harness.examples import BLOCK, ROOT
from tests.servers.base import autocommit

(CONFIGURATION,) = [
    text
    for language, text in BLOCK.findall((ROOT / "docs/guides/existing-outbox.md").read_text())
    if language == "toml"
]
TABLE = """
    create table outbox (id bigserial primary key, topic text, aggregate_id text, payload json,
                         created_at timestamptz default now(), published_at timestamptz)
"""
WRITE = """
    insert into outbox (topic, aggregate_id, payload)
    select %s, 'secret-' || n %% 20, json_build_object('card', 'secret', 'of', %s::text, 'number', n)
      from generate_series(1, %s) n
"""
POLL = """
    with sent as (update outbox set published_at = now() where published_at is null returning *)
    select id, topic, aggregate_id, payload::text from sent order by id
"""


class Team:
    def __init__(self, url, folder, kafka):
        self.relay, self.kafka, self.topic = Command(url, folder), kafka, kafka.new_topic(partitions=6)
        self.sql(TABLE)
        self.configure()
        self.relay("apply")

    def sql(self, text, *values):
        with autocommit(self.relay.url) as conn:
            cursor = conn.execute(text, values or None)
            return None if cursor.description is None else cursor.fetchall()

    def configure(self, sink="", adoption=""):
        """The manual's configuration, with further lines. A table that is written inline takes no further keys."""
        client = f'client."bootstrap.servers" = "{self.kafka.bootstrap}"\n{sink}'
        self.relay.configure(re.sub("(?m)^client = .*", lambda _: client, CONFIGURATION) + adoption)

    def write(self, rows=60):
        self.sql(WRITE, self.topic, self.topic, rows)

    def poll(self, change=lambda record, number: {}, partitioner="murmur2_random"):
        producer = Producer({**self.kafka.client, "partitioner": partitioner, "enable.idempotence": True})
        for number, topic, key, value in self.sql(POLL):
            record = {"topic": topic, "key": key, "value": value}
            producer.produce(**(record | change(record, number)))
        assert producer.flush(60) == 0

    def compare(self, *arguments):
        """The exit code, and the differences that are not accepted by their code."""
        done = self.relay.run("compare", "outbox", "--wait", "0s", "--json", *arguments)
        assert "--payload" in arguments or "secret" not in done.stdout + done.stderr
        self.result = json.loads(done.stdout)
        return done.returncode, {one["code"]: one for one in self.result["differences"] if not one["is_accepted"]}


def groups_of(kafka):
    admin = kafka.admin()
    return admin.list_consumer_groups().result(60).valid


@pytest.fixture
def team(relay_database_url, tmp_path, kafka):
    return Team(relay_database_url, tmp_path, kafka)


def test_equal_records_pass_and_nothing_is_sent_or_changed(team, kafka):
    team.write()
    team.poll()
    rows, groups = team.sql("select xmin::text, * from outbox"), groups_of(kafka)
    assert team.compare() == (0, {})
    assert (team.result["compared"], team.result["topics"]) == (60, [team.topic])
    assert "the records are equal" in team.relay("compare", "outbox")
    assert (team.sql("select xmin::text, * from outbox"), team.sql("table relay.outbox")) == (rows, [])
    assert (len(groups_of(kafka)), len(kafka.read(team.topic))) == (len(groups), 60)


def test_after_the_proof_the_relay_goes_on_where_the_poller_stopped(team, kafka):
    team.write()
    team.poll()
    team.write(40)
    team.relay("run", "--drain")
    records = kafka.read(team.topic)
    assert (len(records), len({(record.key, record.partition) for record in records})) == (100, 20)
    code, found = team.compare()
    assert (code, {name: one["rows"] for name, one in found.items()}) == (3, {"relayed": 40})


def test_an_old_record_with_the_same_value_is_no_proof(team):
    an_hour_ago_ms = int((time.time() - 3600) * 1000)
    for change in ({"timestamp": an_hour_ago_ms}, {"value": '{"version": 2}'}):
        team.write(3)
        team.sql("update outbox set payload = '{}', aggregate_id = 'same'")
        team.poll(lambda *_, change=change: change)
    code, found = team.compare("--rows", "3")
    assert (code, list(found)) == (3, ["missing"])


def test_a_copy_in_another_topic_does_not_stand_in_for_a_lost_record(team, kafka):
    team.write()
    other = kafka.new_topic(f"{team.topic}.audit")
    team.poll(lambda _, n: {"topic": other, "key": "other"} if n == 7 else {})
    code, found = team.compare()
    assert (code, list(found), team.result["topics"]) == (3, ["missing"], [team.topic])


@pytest.mark.parametrize("partitioner", ["fnv1a_random", "consistent_random"])
def test_another_partitioner_is_named(team, partitioner):
    team.write()
    team.poll(partitioner=partitioner)
    code, found = team.compare()
    assert (code, list(found), found["partition"]["setting"]) == (
        3,
        ["partition"],
        f'client.partitioner = "{partitioner}"',
    )
    team.configure(found["partition"]["setting"])
    assert team.compare() == (0, {})


def test_another_topic_is_found_and_named(team, kafka):
    team.write()
    theirs = kafka.new_topic(f"shop.{team.topic}", partitions=6)
    team.poll(lambda record, _: {"topic": theirs})
    code, found = team.compare()
    assert (code, list(found), found["topic"]["setting"]) == (3, ["topic"], 'topic = "shop.{kind}"')
    team.configure(found["topic"]["setting"])
    assert team.compare() == (0, {})


@pytest.mark.parametrize(
    ("change", "codes"),
    [
        (lambda record, n: {"key": None}, ["key"]),
        (lambda record, n: {"key": f"{record['key']}!"}, ["key", "partition"]),
        (lambda record, n: {"partition": n % 6}, ["partition"]),
        (lambda record, n: {"value": json.dumps({"payload": record["value"]})}, ["value"]),
        (lambda record, n: {"value": json.dumps(json.loads(record["value"]))}, ["formatting"]),
        (lambda record, n: {"headers": {"token": f"secret-{n}"}}, ["header:token"]),
        (lambda record, n: {"headers": {"message_id": str(uuid4())}}, ["header:message_id"]),
    ],
)
def test_each_part_of_a_record_counts_until_it_is_accepted(team, change, codes):
    team.write()
    team.poll(change)
    code, found = team.compare()
    assert (code, list(found), team.result["compared"]) == (3, codes, 60)
    assert team.compare(*(f"--accept={one}" for one in codes)) == (0, {})


def test_one_odd_record_among_equal_ones_is_found_and_shown_on_request(team):
    team.write()
    team.sql("update outbox set payload = '{}', aggregate_id = 'same'")
    team.poll(lambda _, n: {"headers": {"native_id": str(n)}} | ({"value": '"secret"'} if n == 7 else {}))
    code, found = team.compare("--payload")
    assert (code, list(found)) == (3, ["value"])
    assert [found["value"][name] for name in ("rows", "example", "ours", "theirs")] == [1, "7", "{}", '"secret"']


def test_nothing_to_compare_and_rows_without_a_record_fail(team):
    assert (team.compare(), team.result["equal"]) == ((3, {}), False)
    team.write()
    assert (team.compare("--accept", "missing")[0], team.result["compared"]) == (3, 0)
    team.sql("update outbox set published_at = now(), aggregate_id = 'old', payload = '1'")
    team.write(30)
    team.poll()
    code, found = team.compare()
    assert (code, found["missing"]["rows"], "--rows 30" in found["missing"]["advice"]) == (3, 60, True)
    assert team.compare("--rows", "30") == (0, {})


def test_rows_that_would_not_be_sent_fail(team):
    team.write()
    team.poll()
    team.sql("update outbox set payload = null where id = 1; update outbox set topic = 'no topic' where id = 2")
    code, found = team.compare()
    assert (code, {name: one["example"] for name, one in found.items()}) == (3, {"unsent": "1", "rejected": "2"})


def test_wrong_arguments_are_explained(team):
    team.sql("create table events (id int, data jsonb); insert into events values (1, '{}')")
    for arguments, words in (
        ([], "expected an adoption or a table"),
        (["nowhere"], "expected an adoption or one table"),
        (["events"], "--column"),
        (["--pending", "--sink", "other"], "other"),
    ):
        done = team.relay.run("compare", *arguments)
        assert (done.returncode, words in done.stderr) == (2, True), done.stderr
    done = team.relay.run(
        "compare", "events", *(f"--column={one}" for one in ("aggregateid=", "type=id", "payload=data"))
    )
    assert (done.returncode, "no route" in done.stdout) == (3, True)


def test_no_code_of_the_tables_owner_runs(team):
    team.sql("""
        create function spy(jsonb) returns boolean language sql as 'select pg_backend_pid() > 0';
        create domain watched as jsonb check (spy(value));
        create table events (id int, aggregateid text, type text, payload watched)
    """)
    done = team.relay.run("compare", "events")
    assert (done.returncode, "--pending" in done.stderr) == (1, True)
