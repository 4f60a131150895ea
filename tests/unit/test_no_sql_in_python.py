"""Statements live in `sql/`: none in the Python of the relay and its sinks."""

from __future__ import annotations

import pytest

from tests.harness.source_strings import SOURCES, STATEMENT, texts


def test_no_statement_is_written_in_python() -> None:
    found = [(path, line, text) for path in SOURCES for line, text in texts(path.read_text())]
    assert len(found) > 1000
    assert [one for one in found if STATEMENT.search(one[2])] == []


@pytest.mark.parametrize(
    "text",
    [
        "select 1",
        "SELECT id FROM relay.outbox",
        "\n  with due as (select 1) update x set y = 1",
        "insert into relay.outbox (kind) values (%s)",
        "delete from relay.claims where token = %s",
        "copy relay.outbox (kind) from stdin",
        "listen relay",
        "set local lock_timeout = '1s'",
        "create table x ()",
    ],
)
def test_a_statement_is_recognised(text: str) -> None:
    assert STATEMENT.search(text)


@pytest.mark.parametrize("text", ["select a sink with --sink", "update to a newer release", "created", "set the URL"])
def test_a_sentence_is_not_taken_for_a_statement(text: str) -> None:
    assert not STATEMENT.search(f"To go on, {text}")


def test_docstrings_are_not_looked_at() -> None:
    assert list(texts('"""select 1"""\nx = "select 2"')) == [(2, "select 2")]
