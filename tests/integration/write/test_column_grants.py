"""A role with grants of its own needs the right to insert only those columns that it uses."""

from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest

from relay import enqueue, publish, publish_many

COLUMNS_OF_SCHEMA_2 = "sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key"
WRITES = {
    "publish": lambda conn, **more: publish(conn, "k", 1, **more),
    "enqueue": lambda conn, **more: enqueue(conn, "k", [1], dedupe_key="d", **more),
    "bytes with a dedupe_key": lambda conn, **more: publish(conn, "k", b"1", dedupe_key="d", **more),
    "relay.publish": lambda conn, expires_at=None: conn.execute(
        "select relay.publish('k', '1', expires_at => now() + %s::interval)", [expires_at]
    ),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_later_columns_are_named_only_with_a_value(relay_database_url, write):
    role = f"writer_{uuid4().hex[:12]}"
    with psycopg.connect(relay_database_url) as conn, conn.transaction(force_rollback=True):
        conn.execute(f"create role {role}; grant usage on schema relay to {role}".encode())
        conn.execute(f"grant insert ({COLUMNS_OF_SCHEMA_2}) on relay.outbox to {role}; set role {role}".encode())
        with pytest.raises(psycopg.errors.InsufficientPrivilege), conn.transaction():
            write(conn, expires_at=timedelta(hours=1))
        write(conn)
        conn.execute("reset role")
        assert conn.execute("select kind from relay.outbox").fetchall() == [("k",)]


@pytest.mark.parametrize("name", ["publish", "enqueue", "bytes with a dedupe_key"])
def test_priority_is_named_only_if_it_is_not_normal(relay_database_url, name):
    role, write = f"writer_{uuid4().hex[:12]}", WRITES[name]
    columns = f"{COLUMNS_OF_SCHEMA_2}, expires_at, on_duplicate, max_wait"
    with psycopg.connect(relay_database_url) as conn, conn.transaction(force_rollback=True):
        conn.execute(f"create role {role}; grant usage on schema relay to {role}".encode())
        conn.execute(f"grant insert ({columns}) on relay.outbox to {role}; set role {role}".encode())
        with pytest.raises(psycopg.errors.InsufficientPrivilege), conn.transaction():
            write(conn, priority="high")
        assert write(conn, expires_at=timedelta(hours=1), priority="normal")


def test_a_long_payload_needs_no_further_column_and_keeps_its_place(relay_database_url):
    role, payloads = f"writer_{uuid4().hex[:12]}", ["a", "b" * 2**20, "c"]
    columns = COLUMNS_OF_SCHEMA_2.replace(", dedupe_key", "")
    with psycopg.connect(relay_database_url) as conn, conn.transaction(force_rollback=True):
        conn.execute(f"create role {role}; grant usage on schema relay to {role}".encode())
        conn.execute(f"grant insert ({columns}) on relay.outbox to {role}; set role {role}".encode())
        ids = publish_many(conn, [{"kind": "k", "payload": payload} for payload in payloads])
        conn.execute("reset role")
        rows = conn.execute("select message_id, payload from relay.outbox order by id").fetchall()
        assert rows == list(zip(ids, payloads, strict=True))
