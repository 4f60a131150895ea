"""What the commands say of the jobs that a consumer would get from a table of the application's own."""

import json

import psycopg
import pytest

from tests.facts import Facts
from tests.redis_sinks import jobs
from tests.servers.base import wait_until

TABLE = """
create table jobs (id bigserial primary key, kind text, payload jsonb, queue text, attempts int, max_attempts int);
insert into jobs (kind, payload, queue, attempts, max_attempts)
values ('send_receipt', '{"card": "4111", "lines": [17.5]}', '', 2, 5), ('index_blocks', '[]', 'low', 0, null)
"""
ADOPT = """
[adopt.work]
library = "table"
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
