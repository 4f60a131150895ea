"""SQL and Python accept and refuse the same messages. The gem's tests run the same table of cases."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pytest
from psycopg.types.json import Jsonb

from relay import RawJson, publish
from relay.errors import InvalidMessage
from tests.harness.queries import insert

TABLE = Path(__file__).parents[3] / "clients/ruby/test/message_cases.json"
CASES = json.loads(TABLE.read_text(encoding="utf-8"))["cases"]


def value_of(name, value):
    if name in ("run_at", "expires_at"):
        return datetime.now(UTC) + timedelta(seconds=value)
    if name == "max_wait":
        return timedelta(seconds=value)
    return value["repeat"] * value["times"] if isinstance(value, dict) and "repeat" in value else value


def by_sql(conn, fields):
    """The trigger's fast test alone decides whether the full test runs."""
    insert(conn, **{name: Jsonb(value) if name == "headers" else value for name, value in fields.items()})


def by_sql_with_the_full_test(conn, fields):
    """A message with a priority never passes the fast test."""
    by_sql(conn, {"priority": "normal", **fields})


def by_python(conn, fields):
    publish(conn, fields.pop("kind"), RawJson(fields.pop("payload")), **fields)


@pytest.mark.parametrize("write", [by_sql, by_sql_with_the_full_test, by_python])
def test_each_case(relay_database_url, write):
    refusal = InvalidMessage if write is by_python else (psycopg.IntegrityError, psycopg.DataError)
    written, errors = set(), {}
    with psycopg.connect(relay_database_url) as conn:
        for name, case in CASES.items():
            fields = {field: value_of(field, value) for field, value in case["fields"].items()}
            try:
                write(conn, {"kind": "a", "payload": "{}", **fields})
                if conn.execute("select from relay.outbox").rowcount:
                    written.add(name)
            except refusal as error:
                errors[name] = error
            conn.rollback()
    assert written == {name for name, case in CASES.items() if "wrong" not in case}
    assert errors.keys() == CASES.keys() - written
    for name, error in errors.items():
        # PostgreSQL names no column if a value does not fit its type.
        assert isinstance(error, psycopg.DataError) or CASES[name]["wrong"] in str(error), name
