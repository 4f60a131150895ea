"""`relay adopt list`, `relay adopt inventory`."""

from __future__ import annotations

import psycopg

from tests.harness.command import SINKS, Command
from tests.harness.facts import Facts
from tests.integration.adopt import procrastinate

ADOPT = """
[sinks.queue]
type = "kafka"
topic = "{kind}"
client = { "bootstrap.servers" = "127.0.0.1:9" }

[adopt.work]
library = "procrastinate"
sink = "queue"
message_bytes = "2MiB"
"""
JOBS = """
insert into procrastinate_jobs (queue_name, task_name, args, attempts, scheduled_at, status)
select case when n % 2 = 0 then 'mail' else 'default' end, 'app.send', to_jsonb(n), n % 3,
       case when n % 4 = 0 then timestamptz '2040-01-01 00:00:00+00' end,
       (case when n > 36 then 'failed' when n > 32 then 'doing' else 'todo' end)::procrastinate_job_status
  from generate_series(1, 40) n
"""
REFUSED = """
insert into procrastinate_jobs (queue_name, task_name, args)
values ('default', 'app.large', to_jsonb(repeat('x', 1100000))),
       ('default', 'app.huge', to_jsonb(repeat('x', 2200000))),
       ('default', 'app send', '{}'),
       ('default', 'app.deep', (repeat('[', 900) || repeat(']', 900))::jsonb)
"""


def test_libraries_are_listed(relay: Command) -> None:
    assert relay.json("adopt", "list")["libraries"]["procrastinate"] == "Procrastinate 3 (Python)"
    assert "procrastinate Procrastinate 3 (Python)" in " ".join(relay("adopt", "list").split())


def test_inventory_counts_jobs(relay: Command) -> None:
    procrastinate.create(relay.url)
    with psycopg.connect(relay.url, autocommit=True) as conn:
        conn.execute(JOBS)
    found = relay.json("adopt", "inventory", "procrastinate")
    assert found["table"] == "public.procrastinate_jobs"
    default, mail = sorted(found["counts"], key=lambda one: one["queue"])
    assert (default["queue"], default["due"], default["scheduled"], default["running"], default["failed"]) == (
        *("default", 16, 0, 2, 2),
    )
    assert (mail["queue"], mail["due"], mail["scheduled"], mail["furthest"]) == (
        *("mail", 8, 8, "2040-01-01 00:00:00+00"),
    )
    assert (found["sampled"], found["complete"], found["problems"]) == (32, True, [])
    assert mail["size_p99"] == 2
    assert any("insert" in grant["rights"] for grant in found["grants"])
    assert "mail" in relay("adopt", "inventory", "procrastinate")


def test_what_cannot_be_moved_is_told(relay: Command) -> None:
    """Also what the sink would refuse; and the table stays as it is."""
    procrastinate.create(relay.url)
    relay.configure(SINKS + ADOPT)
    with psycopg.connect(relay.url, autocommit=True) as conn:
        conn.execute(REFUSED)
    done = relay.run("adopt", "inventory", "work", "--json")
    assert done.returncode == 3
    assert done.stderr == Facts("4 jobs ... 4 ... examined")
    text = relay.run("adopt", "inventory", "work").stdout
    for line in (
        "1 job ... app.large ... sink queue ... 1,040,000 bytes ... 1",
        "1 job ... app.huge ... message_bytes ... 2",
        "1 job ... app send ... destination ... kafka ... 3",
        "1 job ... app.deep ... 500 levels ... 4",
    ):
        assert text == Facts(line)


def test_another_database_is_looked_at_without_a_file(relay: Command, database_url: str) -> None:
    """It needs nothing of the relay's there, as a standby or a copy of production."""
    procrastinate.create(database_url)
    (relay.folder / "relay.toml").unlink()
    found = relay.run("adopt", "inventory", "procrastinate", "--json", "--database-url", database_url)
    assert found.returncode == 0, found.stderr
    missing = relay.run("adopt", "inventory", "procrastinate")
    assert missing.returncode == 1
    assert "expected a table public.procrastinate_jobs, got none" in missing.stderr


def test_unknown_name_is_told(relay: Command) -> None:
    done = relay.run("adopt", "inventory", "procrastinat")
    assert done.returncode == 2
    assert done.stderr == Facts('"procrastinate" ... got "procrastinat"')


def test_inventory_may_take_longer_than_a_statement_of_a_relay(relay: Command) -> None:
    with psycopg.connect(relay.url, autocommit=True) as conn:
        conn.execute("create view slow as select 1 as id, '{}' as payload from pg_sleep(1.1)")
    relay.configure(
        'database.timeout = "1s"\nadopt.work = { library = "table", table = "slow", kind_is = "a", done = "delete" }'
        + SINKS
    )
    assert relay.json("adopt", "inventory", "work")["counts"][0]["due"] == 1
