"""`relay audit`: every command that changes something says who, what, how many and why."""

from __future__ import annotations

import getpass
import socket
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from tests.harness.command import SINKS, Command
from tests.harness.old_schemas import old_schema
from tests.harness.queries import value
from tests.servers.postgres import migrate

DEAD = """
insert into relay.dead (id, sink, shard, kind, payload, message_id, attempts, error, created_at)
select n, 'emails', 0, 'Send', '{}', gen_random_uuid(), 1, 'no', now() from generate_series(1, 1500) n
"""
EARLIER_RUN = """
insert into relay.audit (os_user, host, run, command, filter, changed) values ('a', 'b', gen_random_uuid(), 'c', %s, 1)
"""
EARLIER_ACTION = """
insert into relay.actions (name, filter, chosen, counted, is_exact, person) values ('hold', %s, '{}', 1, true, 'a')
"""


def test_changes_are_listed(relay: Command, conn: psycopg.Connection[Any]) -> None:
    conn.execute(DEAD)
    conn.execute("insert into relay.stuck_keys (sink, key_hash, key, upto) values ('orders', 1, 'k', 1)")
    relay("pause", "emails", "--reason", "maintenance")
    relay("dead", "discard", "--all", "--dry-run")
    relay("dead", "discard", "1", "2", "--yes")
    relay("dead", "requeue", "--kind", "S*", "--yes", "--reason", "fixed\nby now")
    relay("keys", "release", "--all")
    changed = SINKS.replace('type = "memory"', 'type = "memory"\nmax_attempts = 5', 1)
    relay.configure(f'{changed}\n[[routes]]\nkind = "more"\nsink = "orders"\n')
    relay("apply")
    relay("reshard", "orders", "4", "--yes")

    runs = relay.json("audit")[::-1]

    applied = ["changed sink emails: max_attempts 20 -> 5", "added route more -> orders, share 0 to 100"]
    assert [(run["command"], run["filter"], run["changed"], run["reason"]) for run in runs] == [
        ("relay pause", {"sink": "emails"}, 1, "maintenance"),
        ("relay dead discard", {"ids": [1, 2]}, 2, None),
        ("relay dead requeue", {"kind": "S*"}, 1498, "fixed by now"),
        ("relay keys release", {"all": True}, 1, None),
        ("relay apply", {"changes": applied}, 2, None),
        ("relay reshard", {"sink": "orders", "shards": 4}, 1, None),
    ]
    who = {(run["role"], run["os_user"], run["host"]) for run in runs}
    assert who == {(conn.info.user, getpass.getuser(), socket.gethostname())}
    conn.execute("update relay.audit set at = at - interval '3 hours' where command <> 'relay apply'")
    assert [line.split()[4] for line in relay("audit", "--since", "2h").splitlines()[1:]] == ["apply"]


def test_no_change_without_its_row(relay: Command, conn: psycopg.Connection[Any]) -> None:
    conn.execute(DEAD)
    conn.execute("alter table relay.audit add check (false)")

    assert relay.run("dead", "discard", "--all", "--yes").returncode == 1

    assert conn.execute("select count(*) from relay.dead").fetchone() == (1500,)


def test_an_upgrade_hides_the_values_of_earlier_filters(database_url: str) -> None:
    filters = [
        {"header": ["Authorization", "t0ken"], "sink": "emails"},
        {"header": " Authorization: t0ken=", "key": "t0ken"},
        {"keys": ["t0ken"], "error": "t0ken", "dedupe-key": "t0ken", "check": ["curl -u t0ken"]},
        ["header"],
    ]
    with psycopg.connect(database_url, autocommit=True) as conn:
        conn.execute(old_schema(50))
        for one in filters:
            conn.execute(EARLIER_RUN, [Jsonb(one)])
        conn.execute(EARLIER_ACTION, [Jsonb({"header": "Authorization=t0ken", "kind": "a"})])
        migrate(database_url)
        assert [one for (one,) in conn.execute("select filter from relay.audit order by id")] == [
            {"header": ["Authorization", "(hidden)"], "sink": "emails"},
            {"header": "Authorization=(hidden)", "key": "(hidden)"},
            {"keys": ["(hidden)"], "error": "(hidden)", "dedupe-key": "(hidden)", "check": ["(hidden)"]},
            ["header"],
        ]
        assert value(conn, "select filter from relay.actions") == {"header": "Authorization=(hidden)", "kind": "a"}
