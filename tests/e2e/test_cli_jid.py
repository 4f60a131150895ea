"""Every command that takes a message takes Sidekiq's jid."""

import pytest

from tests.harness.finished_messages import COPY, bury_and_skip_ids, with_history
from tests.harness.queries import value

JID = COPY.replace("-", "")[:24]
UNKNOWN = "123456789012345678901234"
WRITE = """
insert into relay.outbox (sink, kind, payload, message_id, run_at)
values ('emails', 'Ship', '[]', %s, %s), ('emails', 'Other', '[]', default, 'tomorrow')
"""


def test_pending_job(relay, conn):
    conn.execute(WRITE, [COPY, "tomorrow"])
    assert relay.json("messages", "show", f"JID-{JID.upper()}")["message_id"] == COPY
    assert [one["kind"] for one in relay.json("messages", "list", f"jid={JID}", UNKNOWN)] == ["Ship"]
    assert [one["state"] for one in relay.json("trace", JID)["messages"]] == ["scheduled"]
    missed = relay.run("messages", "cancel", UNKNOWN, "--yes")
    assert missed.returncode == 1
    assert UNKNOWN in missed.stderr
    relay("messages", "cancel", JID, "--yes")
    assert value(conn, "select array_agg(kind) from relay.outbox") == ["Other"]


def test_the_functions_for_applications_read_only_that_job(relay, conn):
    conn.execute(
        "insert into relay.outbox (sink, kind, payload, headers, run_at)"
        " select 'emails', 'Ship', '[]', '{\"sidekiq\": {}}', 'tomorrow' from generate_series(1, 2000)"
    )
    jid = value(conn, "select left(replace(message_id::text, '-', ''), 24) from relay.outbox limit 1")
    read = "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relid = 'relay.outbox'::regclass"
    with conn.transaction():
        before = value(conn, read)
        assert value(conn, f"select kind from relay.find_job('{jid}')") == "Ship"
        assert value(conn, f"select relay.reschedule_job('{jid}', null) and relay.cancel_job('{jid}')")
        assert value(conn, read) - before < 100


def test_dead_job(relay, conn):
    bury_and_skip_ids(conn, 2)
    conn.execute("update relay.dead set message_id = %s where id = 2", [COPY])
    assert relay.json("dead", "show", JID)["id"] == 2
    assert relay.run("dead", "discard", UNKNOWN, "--yes").returncode == 1
    relay("dead", "requeue", JID, "--yes")
    assert value(conn, "select array_agg(id) from relay.dead") == [1]
    relay("erase", JID, UNKNOWN, "--yes")
    assert value(conn, "select count(*) from relay.outbox") == 0


@pytest.mark.long
def test_delivered_job(relay, conn):
    with_history(relay)
    conn.execute(WRITE, [COPY, None])
    relay("run", "--drain")
    assert [one["state"] for one in relay.json("trace", JID)["messages"]] == ["delivered"]
    relay("erase", JID, "--yes")
    assert relay.json("trace", JID)["messages"] == []
    assert value(conn, "select array_agg(kind) from relay.outbox") == ["Other"]
