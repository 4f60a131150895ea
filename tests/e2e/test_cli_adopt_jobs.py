"""What the commands say of the jobs that a consumer would get from a table of the application's own."""

import json

import psycopg
import pytest

from tests.harness.facts import Facts
from tests.harness.redis_sinks import jobs
from tests.servers.base import wait_until

TABLE = """
create table jobs (id bigserial primary key, kind text, payload jsonb, queue text, attempts int, max_attempts int);
insert into jobs (kind, payload, queue, attempts, max_attempts)
values ('send_receipt', '{"card": "4111", "lines": [17.5]}', '', 2, 5), ('index_blocks', '[]', 'low', 0, null)
"""
ADOPT = """
[adopt.work]
library = "table"
done = "delete"
table = "jobs"
sink = "main"
kind = "kind"
queue = "queue"
attempts = "attempts"
max_attempts = "max_attempts"

[cutover.work]

[sinks.main]
"""


@pytest.fixture
def table(relay):
    with psycopg.connect(relay.url, autocommit=True) as conn:
        conn.execute(TABLE)
    return relay


def test_kinds_that_are_no_ruby_class_are_named_at_each_step_and_still_move(table, redis_url, redis_client):
    sink = f'type = "sidekiq"\nurl = "{redis_url}"\n'
    warning = Facts('"index_blocks" ... "send_receipt" ... naming = "PascalCase"')
    table.configure(ADOPT + sink + 'naming = "PascalCase"')
    assert table.json("adopt", "inventory", "work")["warnings"] == []
    table.configure(ADOPT + sink + 'queue = "default"')
    table("apply", "--yes")
    assert table.json("adopt", "inventory", "work")["warnings"] == [warning]
    assert table("adopt", "inventory", "work") == warning
    advice = json.loads(table.run("doctor", "--json").stdout)["advice"]
    assert [one["what"] for one in advice if one["code"] == "kind_not_a_class"] == [warning]
    table("cutover", "start", "work")
    assert warning in table.json("cutover", "status", "work")["warnings"]
    table("cutover", "set", "work", "100")
    with table.start("run") as process:
        try:
            wait_until(lambda: len(jobs(redis_client)) == 2, timeout=60)
            wait_until(lambda: table.json("verify", "work")["delivered"] == 2, timeout=60)
        finally:
            process.kill()
    assert table.json("verify", "work")["warnings"] == [warning]
    assert table("verify", "work") == warning


OURS = {"adopted_from": "work", "native_id": "1", "queue": ""}
ATTEMPTS = {"native_attempts": 2, "native_max_attempts": 5}
NAMES = '\nnames = { send_receipt = "Receipt" }'
NOWHERE = "127.0.0.1:9"


@pytest.mark.parametrize(
    ("sink", "destination", "name", "wrap", "headers", "retry"),
    [
        (
            f'type = "sidekiq"\nurl = "redis://{NOWHERE}"{NAMES}',
            *("queue:default", "Receipt", lambda data: [data]),
            *({"outbox_kind": "send_receipt", "queue": "default"}, {"retry": 2}),
        ),
        (
            f'type = "bullmq"\nurl = "redis://{NOWHERE}"{NAMES}',
            *("default", "Receipt", lambda data: data, OURS | ATTEMPTS, {"attempts": 3}),
        ),
        (
            f'type = "celery"\nurl = "redis://{NOWHERE}"{NAMES}',
            *("celery", "Receipt", lambda data: {"args": [], "kwargs": data}, ATTEMPTS, {"retries": 2}),
        ),
        (
            f'type = "rabbitmq"\nenvelope = "celery"\nurl = "amqp://{NOWHERE}"{NAMES}',
            *("celery", "Receipt", lambda data: {"args": [], "kwargs": data}, ATTEMPTS, {"retries": 2}),
        ),
        (
            f'type = "kafka"\ntopic = "jobs.{{kind}}"\nclient = {{ "bootstrap.servers" = "{NOWHERE}" }}',
            *("jobs.send_receipt", "send_receipt", lambda data: data, OURS | ATTEMPTS, {}),
        ),
    ],
    ids=["sidekiq", "bullmq", "celery", "rabbitmq", "kafka"],
)
def test_the_inventory_shows_a_job_of_each_kind_without_a_broker(table, sink, destination, name, wrap, headers, retry):
    table.configure(ADOPT + sink)
    job, other = table.json("adopt", "inventory", "work")["examples"]
    assert (job["id"], job["kind"], other["kind"]) == ("1", "send_receipt", "index_blocks")
    assert [job[part] for part in ("destination", "name", "headers", "retry")] == [destination, name, headers, retry]
    assert json.loads(job["arguments"]) == wrap({"card": "***", "lines": ["***"]})
    job, _ = table.json("adopt", "inventory", "work", "--payload")["examples"]
    assert json.loads(job["arguments"]) == wrap({"card": "4111", "lines": [17.5]})


def test_the_text_has_values_only_on_request(table):
    table.configure(ADOPT + f'type = "sidekiq"\nurl = "redis://{NOWHERE}"{NAMES}')
    masked, whole = (table("adopt", "inventory", "work", *flags) for flags in ([], ["--payload"]))
    assert all(masked == Facts(facts) for facts in ("name ... Receipt", '"card" ... "***"', '"retry" ... 2'))
    assert ("4111" in masked, "4111" in whole) == (False, True)


def test_a_job_that_the_sink_would_reject_is_named(table):
    with psycopg.connect(table.url, autocommit=True) as conn:
        conn.execute("""update jobs set payload = '{"__type__": "card", "__value__": "4111"}' where id = 1""")
    table.configure(ADOPT + f'type = "celery"\nurl = "redis://{NOWHERE}"')
    found = table.json("adopt", "inventory", "work")
    assert found["warnings"] == [Facts("1 ... send_receipt ... __type__")]
    assert "4111" not in json.dumps(found)
