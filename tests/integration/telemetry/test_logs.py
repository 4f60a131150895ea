"""What the log says of single messages, so that they can be found at their consumers."""

from __future__ import annotations

import logging

import pytest
from structlog.testing import capture_logs

from relay.config.settings import LogSettings
from relay.runtime.log import log
from relay.telemetry.logs import configure, log_failed
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until


@pytest.mark.parametrize("order", ["none", "key"])
def test_each_delivered_message_has_a_line_at_level_debug(outbox: Outbox, order: str) -> None:
    outbox.configure(order=order)
    outbox.broker.script(kinds={"bad": "reject"})
    outbox.environment["RELAY_LOG__LEVEL"] = "debug"
    outbox.insert(3, kind="good", payload='"secret"')
    outbox.insert(kind="bad", payload='"secret"')
    written = outbox.sql("select id, message_id::text, kind from relay.outbox order by id")
    with outbox.relay() as relay:
        outbox.wait_until_empty()
        wait_until(lambda: len(relay.events("message_delivered")) >= 3 and relay.events("message_dead"))
        delivered, dead = relay.events("message_delivered"), relay.events("message_dead")
        assert "secret" not in relay.server.tail(500)
    said = [(event["id"], event["message_id"], event["kind"]) for event in [*delivered, *dead]]
    assert sorted(said) == written
    assert [event["attempts"] for event in delivered] == [1, 1, 1]


def test_delivered_messages_have_no_line_otherwise(outbox: Outbox) -> None:
    outbox.configure()
    outbox.insert(3)
    with outbox.relay() as relay:
        outbox.wait_until_empty()
        assert not relay.events("message_delivered")


def test_a_sink_is_said_to_be_served_when_it_is(outbox: Outbox) -> None:
    """Not because the configuration has it."""
    outbox.configure()
    outbox.configure({"main": {}, "late": {}}, applied=False)
    with outbox.relay() as relay:
        assert [event["sink"] for event in relay.events("sink_served")] == ["main"]
        assert [event["sink"] for event in relay.events("sink_not_served")] == ["late"]
        assert "sinks" not in relay.events("relay_started")[0]


def test_failures_are_counted_by_kind_and_reason_in_few_lines() -> None:
    failed = [(1, "a", "KeyError"), *[(2, "a", "ZeroDivisionError")] * 5, (3, "b", "KeyError")]
    with capture_logs() as said:
        log_failed("jobs", failed + [(4, "c", f"reason {number}") for number in range(100)])
    lines = [(line["kind"], line["reason"], line["count"]) for line in said]
    assert lines[:3] == [("a", "KeyError", 1), ("a", "ZeroDivisionError", 5), ("b", "KeyError", 1)]
    assert (len(lines), sum(count for *_, count in lines)) == (10, 107)


def test_no_text_breaks_a_line_or_commands_a_terminal(capsys):
    """An operator's reason, a broker's error, a library's own line."""
    configure(LogSettings(format="human"))
    log.warning("paused", reason="one\ntwo \x1b[31mred", kind="\x1b[2J")
    logging.getLogger("library").warning("three\r\n\x1b[31m%s", "four\n")
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 2
    assert "\x1b" not in "".join(lines)
    assert "two \\x1b[31mred" in lines[0]
    assert "three\\r\\n" in lines[1]
