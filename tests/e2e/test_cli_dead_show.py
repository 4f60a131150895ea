"""`relay dead show`: what anybody may have written, for a person who has a screen."""

from __future__ import annotations

from typing import Any

from psycopg import Connection

from tests.harness.command import Command


def test_what_is_huge_is_cut_and_a_payload_that_was_asked_for_is_not(relay: Command, conn: Connection[Any]) -> None:
    """A key, headers, errors: whatever has no bound. JSON has all of it."""
    conn.execute(
        "insert into relay.dead (id, sink, shard, kind, key, payload, headers, message_id, attempts, error,"
        " past_errors, created_at) values (1, 'emails', 0, 'x', repeat('k', 1000000), to_json(repeat('p', 5000)),"
        " jsonb_build_object('h', repeat('h', 100000)), gen_random_uuid(), 1, repeat('e', 3000),"
        " array[repeat('f', 3000)], now())"
    )
    printed = relay("dead", "show", "1")
    assert len(printed) < 10_000
    assert f"key           {'k' * 2000}… (998,000 more characters: --json)\n" in printed
    assert printed.count("more characters: --json)") == 4
    assert "p" * 5000 in relay("dead", "show", "1", "--payload")
    assert len(relay.json("dead", "show", "1")["key"]) == 1_000_000
    assert len(relay("dead", "list").splitlines()[1]) < 1000


def test_dead_and_live_messages_show_their_priority(relay: Command, conn: Connection[Any]) -> None:
    conn.execute(
        "insert into relay.outbox (kind, payload, priority) values ('SendA', '[]', 'low'), ('SendB', '[]', null)"
    )
    conn.execute(
        "insert into relay.dead (id, sink, shard, kind, payload, message_id, attempts, error, created_at, priority)"
        " select id, sink, 0, kind, payload, message_id, 1, 'e', now(), priority from relay.outbox"
    )
    for command in ("messages", "dead"):
        assert ["priority", "low"] in [line.split() for line in relay(command, "show", "1").splitlines()]
        assert [relay.json(command, "show", id)["priority"] for id in "12"] == ["low", "normal"]
