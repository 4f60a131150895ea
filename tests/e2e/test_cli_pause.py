"""`relay pause` and `relay resume`."""

from __future__ import annotations

import json
import re

import psycopg
import pytest

from tests.harness.command import SINKS, Command


def test_paused_with_a_reason_and_resumed(relay: Command) -> None:
    assert relay("pause", "emails", "--reason", "broker upgrade") == 'sink "emails" is paused: broker upgrade\n'
    assert relay.json("status")["sinks"]["emails"]["paused"] == "broker upgrade"
    assert relay.json("status")["sinks"]["orders"]["paused"] is None
    assert re.fullmatch(r'sink "emails" .*resumed.* [0-9.]+s\b.*broker upgrade\n', relay("resume", "emails"))
    assert relay.json("status")["sinks"]["emails"]["paused"] is None


def test_a_reason_of_several_lines_breaks_no_table(relay: Command, relay_database_url: str) -> None:
    """Nor does what SQL wrote there, or what a relay said of a broker; and nothing commands a terminal."""
    assert relay("pause", "emails", "--reason", " two\nlines\t") == 'sink "emails" is paused: two lines\n'
    assert relay.json("status")["sinks"]["emails"]["paused"] == "two lines"
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("update relay.sinks set paused_reason = e'a\\r\\nb \\x1b[31mred' where name = 'emails'")
        circuits = json.dumps({"orders": "no\nanswer \x1b[0m"})
        register = "insert into relay.relays (worker, circuits, sinks, schema_version) values (e'w\\n1', %s, %s, 9999)"
        conn.execute(register, [circuits, json.dumps({"orders": {"waits": None}})])
        printed = relay("status")
        assert "a b \\x1b[31mred (" in printed
        assert "open: no answer \\x1b[0m\n" in printed
        assert len(printed.splitlines()) == 6
        checked = relay.run("status", "--check")
        assert checked.returncode == 3
        assert "\x1b" not in checked.stderr + checked.stdout
        assert len(checked.stderr.splitlines()) == 1


def test_both_can_be_said_twice(relay: Command, relay_database_url: str) -> None:
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        since = "select paused_at from relay.sinks where name = 'emails'"
        relay("pause", "emails", "--reason", "one")
        first = conn.execute(since).fetchone()
        relay("pause", "emails", "--reason", "two")
        assert conn.execute(since).fetchone() == first
    assert relay.json("status")["sinks"]["emails"]["paused"] == "two"
    relay("resume", "emails")
    assert relay("resume", "emails") == 'sink "emails" was not paused\n'


def test_applying_the_file_again_does_not_resume(relay: Command) -> None:
    relay("pause", "emails", "--reason", "broker upgrade")
    relay.configure(
        SINKS.replace('[sinks.emails]\ntype = "memory"', '[sinks.emails]\ntype = "memory"\nmax_attempts = 5')
    )
    relay("apply")
    assert relay.json("status")["sinks"]["emails"]["paused"] == "broker upgrade"


@pytest.mark.parametrize("args", [["pause", "email", "--reason", "x"], ["resume", "email"]])
def test_an_unknown_sink_is_told_the_nearest(relay: Command, args: list[str]) -> None:
    refused = relay.run(*args)
    assert refused.returncode == 2
    assert 'the nearest is "emails"' in refused.stderr


@pytest.mark.parametrize("args", [["pause", "emails"], ["pause", "emails", "--reason", " "], ["pause"], ["resume"]])
def test_wrong_usage(relay: Command, args: list[str]) -> None:
    assert relay.run(*args).returncode == 2
