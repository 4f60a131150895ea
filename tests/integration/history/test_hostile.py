"""What writers and workers may put into rows does not stop an operator's commands, or command a terminal."""

from __future__ import annotations

from contextlib import closing, suppress
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay.database.connection import Database
from relay.history import replay as work
from tests.integration.history.conftest import Site

AUDIT = """
insert into relay.audit (os_user, host, run, command, filter, changed, reason)
values ({os_user}, '', '00000000-0000-0000-0000-000000000000', 'x', {filter}, {changed}, {reason})
"""
PLAIN = {"os_user": "''", "filter": "'{}'", "changed": "5", "reason": "null"}
FORGED = {
    "deep": {"filter": "('{\"a\":' || repeat('[', 3000) || repeat(']', 3000) || '}')::jsonb"},
    "digits": {"filter": "'{\"a\": 1e5000}'"},
    "many digits": {"filter": "(select jsonb_object_agg(n, 1e131071) from generate_series(1, 100) n)"},
    "long user": {"os_user": "repeat('x', 10000000)"},
    "long reason": {"reason": "repeat('x', 10000000)"},
    "too many": {"changed": "9223372036854775807"},
    "taken back": {"changed": "-5"},
}


@pytest.mark.parametrize("columns", FORGED.values(), ids=FORGED)
def test_no_row_of_a_worker_hides_a_run(site: Site, columns: dict[str, str]) -> None:
    with psycopg.connect(site.url, autocommit=True) as conn:
        conn.execute(AUDIT.format(**PLAIN).encode())
        with suppress(psycopg.errors.CheckViolation):
            conn.execute(AUDIT.format(**PLAIN | columns).encode())
    assert len(site.run("audit")) < 10_000
    assert site.json("audit")[-1]["changed"] >= 5


def test_a_list_in_json_commands_no_terminal(site: Site) -> None:
    text = "\x9b2J\x7f\u202e"
    site.outbox.insert(kind=text)
    assert site.run("messages", "list", "--json").replace("\n", "").isprintable()
    assert site.json("messages", "list")[0]["kind"] == text


def test_a_trace_reads_the_beginning_of_a_key(site: Site) -> None:
    message_id = str(uuid4())
    site.outbox.insert(key="k" * 1_000_000, message_id=message_id)
    assert [len(one["key"]) for one in site.json("trace", message_id)["messages"]] == [2000]


def test_headers_count_towards_the_size_of_a_step(site: Site) -> None:
    site.patch.setattr(work, "STEP_BYTES", 10_000)
    for _ in range(2):
        site.outbox.insert(headers=f'{{"h": "{"x" * 10_000}"}}')
        site.deliver()
    with closing(Database(site.url)) as database:
        steps = list(work.steps(database.query, work.Replay(None, "old", "old", ""), work.LAST_ID))
    assert max(len(step.chosen) for step in steps) == 1


@pytest.mark.parametrize("command", ["messages delay --all --until 2h", "replay --sink old --to-sink new"])
def test_headers_that_the_server_cannot_build_again_stop_no_command(site: Site, command: str) -> None:
    """A writer can find the depth that just fits the server's stack. Here the stack shrinks instead."""
    site.outbox.insert(headers=f'{{"relay.at": 0, "a": {"[" * 5000}{"]" * 5000}}}', run_at="2096-01-01")
    site.patch.setenv("RELAY_DATABASE_URL", make_conninfo(site.outbox.url, options="-c max_stack_depth=300kB"))
    site.run(*command.split(), "--yes")
