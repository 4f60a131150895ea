"""`relay messages`, `relay hold`, `relay holds`, `relay release-hold`, and the examples of their pages."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import psycopg

from tests.harness.command import Command
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "guides/pending-messages.md").read_text() + (DOCS / "writing/scheduling.md").read_text()
WRITE = """
insert into relay.outbox (kind, key, payload, headers, dedupe_key, run_at)
values ('SendA', null, '"secret"', '{"tenant": 7}', 'a', null), ('SendB', null, '[]', null, null, '2100-01-01'),
       ('order.made', E'k\\x1b[31m', '{}', null, null, null), ('SendC', null, '[]', null, null, null)
returning message_id::text
"""


def test_list_show_and_change(relay: Command, conn: psycopg.Connection[Any]) -> None:
    message_ids = [message_id for (message_id,) in conn.execute(WRITE)]
    conn.execute(
        "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
        " values (gen_random_uuid(), 'emails', 'w', now(), now() + interval '1 hour', '{4}')"
    )

    page = relay.run("messages", "list", "--limit", "2", "--after", "1")
    assert [line.split()[:3] for line in page.stdout.splitlines()[1:]] == [
        ["2", "emails", "SendB"],
        ["3", "orders", "order.made"],
    ]
    assert "--after 3" in page.stderr
    assert "\x1b" not in page.stdout
    shown = relay.json("messages", "show", message_ids[0])
    assert (shown["state"], shown["headers"], "secret" in str(shown)) == ("due", {"tenant": 7}, False)
    assert '"secret"' in relay("messages", "show", "--dedupe-key", "a", "--payload")

    assert relay("messages", "cancel", "--all", "--dry-run").startswith(
        "would cancel 3 messages\n1 message would not be cancelled: too late"
    )
    assert relay.run("messages", "cancel").returncode == 2
    assert relay.run("messages", "cancel", "--all", stdin="n\n").returncode == 1
    delayed = relay.json("messages", "delay", "--all", "--until", "2h", "--yes")
    assert delayed == {"matched": 4, "delayed": 2, "too_late": 1, "in_doubt": 0, "in_order": 1, "dry_run": False}
    assert conn.execute("select count(*) from relay.outbox where run_at - now() between '1h' and '2h'").fetchone() == (
        2,
    )
    assert relay("messages", "now", "--header", "tenant=7", "--yes") == "rescheduled 1 message\n"
    late = relay.run("messages", "cancel", message_ids[2], "4", "--yes", "--reason", "a test")
    assert (late.returncode, "cancelled 1 message\n1 message not cancelled: too late" in late.stdout) == (1, True)
    gone = relay.run("messages", "cancel", "3", "--yes")
    assert (gone.returncode, "got others: 3" in gone.stderr) == (1, True)

    listed = relay.json("messages", "list")
    assert [(one["id"], one["state"]) for one in listed] == [(1, "due"), (2, "later"), (4, "claimed")]
    assert conn.execute("select command, changed, reason from relay.audit order by id").fetchall() == [
        ("relay messages delay", 2, None),
        ("relay messages now", 1, None),
        ("relay messages cancel", 1, "a test"),
    ]


def test_an_unknown_sink_is_a_warning_and_its_messages_can_be_cancelled(
    relay: Command, conn: psycopg.Connection[Any]
) -> None:
    conn.execute("insert into relay.outbox (sink, kind, payload) values ('emials', 'SendA', '[]')")
    done = relay.run("messages", "cancel", "--sink", "emials", "--yes")
    assert (done.returncode, done.stdout) == (0, "cancelled 1 message\n")
    assert '(the nearest is "emails"), got "emials"' in done.stderr


def test_a_relay_obeys_holds_and_expires_messages(outbox: Outbox) -> None:
    outbox.configure(order="key", shards=2)
    held = outbox.insert(30, "invoice.sent", key="a")
    assert "held 30 due messages" in outbox.run_relay("hold", "--kind", "invoice.*", "--reason", "wrong tax").stdout
    with outbox.relay() as relay:
        held += outbox.insert(1, "order.made", key="a") + outbox.insert(5, "invoice.paid", key="b")
        free = outbox.insert(5, "order.made", key="c")
        outbox.insert(2, "late", run_at="2100-01-01", expires_at="2000-01-01")
        wait_until(lambda: outbox.count() == outbox.count("run_at = 'infinity'") == 36, what="only held messages")
        wait_until(lambda: relay.metric("relay_messages_total", outcome="expired") == 2, what="the count of expired")
        wait_until(lambda: relay.events("messages_expired"), what="the log line")
        assert [one.id for one in outbox.broker.deliveries()] == free
        status = outbox.run_relay("status").stdout
        assert "hold 1 on kind invoice.*, 36 messages waiting: wrong tax" in status
        assert "2 messages expired" in status
        assert "  release-hold  " in outbox.run_relay("holds").stdout
        assert outbox.run_relay("release-hold", "1", "2").returncode == 1
        outbox.wait_until_empty()
    sent = [one.id for one in outbox.broker.deliveries()]
    assert ([id for id in sent if id in held[:31]], sorted(sent)) == (held[:31], held + free)
    assert outbox.run_relay("holds").stdout == "no holds\n"


def test_the_examples_of_the_page_run(relay: Command, conn: psycopg.Connection[Any]) -> None:
    for text in re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL):
        conn.execute(text)
    for text in re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL):
        exec(text, {"conn": conn})
    commands = re.findall(r"^\$ relay (.*)", PAGE, re.MULTILINE)
    assert commands
    for command in commands:
        relay(*shlex.split(command, comments=True), stdin="y\n")
    assert conn.execute("select count(*) from relay.outbox where dedupe_key = 'index-42'").fetchone() == (1,)
