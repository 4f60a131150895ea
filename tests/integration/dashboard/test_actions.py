"""Actions: each does what its command does, only to what was counted, and can be resumed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest

from relay.admin import dead
from relay.dashboard.actions import kinds
from tests.harness.dashboard import RUNNING, SCHEDULE, Stage, links, words
from tests.harness.facts import Facts
from tests.servers.base import wait_until


@contextmanager
def locked(stage: Stage, id: int) -> Iterator[None]:
    """A discard stops at this dead message until the block ends."""
    with psycopg.connect(stage.url) as conn:
        conn.execute("select from relay.dead where id = %s for update", [id])
        yield


def wait_for_the_lock(stage: Stage) -> int:
    waiting = "select pid from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    wait_until(lambda: stage.sql(waiting), timeout=100, what="the action meeting the lock")
    return int(stage.sql(waiting)[0][0])


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Counts stop at 6, and a batch has 4 messages."""
    monkeypatch.setattr(kinds, "MAX_COUNT", 5)
    monkeypatch.setattr(dead, "BATCH_MESSAGES", 4)


def test_every_action_is_done_and_audited_in_the_user_s_name(stage: Stage) -> None:
    stage.fill()
    (one,) = stage.dead(kind="Other")
    ours = [kind for kind in kinds.KINDS.values() if kind.page != "/cutovers"]  # The others are in test_cutovers.py.
    with stage.serve() as served:
        olga = served.user()
        assert "Requeue 3 dead messages finished" in olga.act("requeue", kind="Send*", error="is full")
        assert stage.count("outbox where kind = 'SendReceipt'") == 3
        assert "1 done" in olga.act("discard", id=one)
        assert stage.count("dead") == 0
        assert "3 done" in olga.act("send", sink="emails", state="later")
        assert stage.count("outbox where sink = 'emails' and run_at is null") == 6
        stage.sql("update relay.outbox set prior_tokens = array[gen_random_uuid()] where key = 'o-1'")
        assert "4 done 1 stayed: the broker may have them" in olga.act("cancel", sink="orders", state="due")
        assert stage.count("outbox where sink = 'orders'") == 3
        assert "1 done" in olga.act("stop", **RUNNING)
        assert stage.count("running_jobs where cancelled_at is not null") == 1
        olga.act("release", sink="orders")
        assert stage.count("stuck_keys where retry_at is null") == 0
        olga.act("pause", sink="orders")
        assert "Sink orders was paused" in words(olga.page("/"))
        olga.act("resume", sink="orders")
        assert stage.count("sinks where paused_at is not null") == 0
        stage.sql(SCHEDULE)
        olga.act("pause_schedule", schedule="nightly")
        assert "Schedule nightly is paused" in words(olga.page("/"))
        olga.act("run_schedule", schedule="nightly")
        olga.act("resume_schedule", schedule="nightly")
        assert (stage.count("outbox where kind = 'BuildReport'"), stage.count("schedule_pauses")) == (1, 0)
        olga.act("end", hold=1)
        assert stage.count("holds") == 0
        assert "1 done 6 due messages are held" in olga.act("hold", kind="Send*")
        assert len(links(olga.page("/actions"), "/actions/")) == len(ours)
        assert words(olga.page("/audit")).count(" olga on ") == len(ours)
    audited = stage.sql("select command, os_user, role, reason from relay.audit")
    role = f"operator_{stage.conn.info.dbname}"
    assert sorted(audited) == sorted((kind.command, "olga", role, "a test") for kind in ours)
    (filter,) = stage.sql("select filter from relay.audit order by id")[0]
    assert filter == {"kind": "Send*", "error": "(hidden)", "dashboard_action": 1}


@pytest.mark.long
def test_one_message_takes_one_click_and_several_a_typed_phrase(stage: Stage) -> None:
    stage.fill()
    ids = stage.dead(5, kind="Other")
    with stage.serve() as served:
        olga = served.user()
        page = olga.page("/dead")
        assert "1 done" in olga.wait(olga.click(page, "Requeue"))
        assert stage.sql("select id from relay.outbox where kind = 'Other'") == [(ids[4],)]
        assert "0 done 1 no longer there" in olga.wait(olga.click(page, "Requeue"))
        olga.confirm(path := olga.click(page, "Discard selected", id=ids[3]))
        assert "1 done" in olga.wait(path)
        with pytest.raises(AssertionError, match="Select at least one message"):
            olga.click(page, "Discard selected")
        path = olga.click(page, "Discard selected", id=ids[:2])
        assert "Type exactly: discard 2" in olga.post(f"{path}/confirm").text
        olga.confirm(path)
        olga.wait(path)
        assert stage.sql("select id from relay.dead where kind = 'Other'") == [(ids[2],)]
        assert "1 done" in olga.wait(olga.click(olga.page("/messages?sink=emails&state=later"), "Send now"))
        assert stage.count("messages where state = 'later'") == 2
        olga.confirm(path := olga.click(olga.page("/keys"), "Release"))
        assert "1 done" in olga.wait(path)
        assert "Type <code>" not in olga.page(olga.count("pause", sink="orders"))


def test_a_requeue_says_what_became_of_the_messages(stage: Stage) -> None:
    waits, delivered, dies, arrived, duplicate = stage.dead(5)
    stage.sql("update relay.dead set dedupe_key = 'k' where id = %s", duplicate)
    stage.sql("insert into relay.outbox (kind, payload, dedupe_key) values ('SendReceipt', '1', 'k')")
    with stage.serve() as served:
        olga = served.user()
        olga.confirm(path := olga.count("requeue"))
        assert olga.wait(path) == Facts("4 waiting")
        stage.kill(f"id = {dies}")
        stage.deliver(f"id in ({delivered}, {arrived})")
        stage.sql("insert into relay.arrived values (%s, 'emails', gen_random_uuid())", arrived)
        said = words(page := served.user("vera").page(path))
        assert said == Facts("1 stayed dead ... 1 waiting ... 1 delivered ... 1 not sent again ... 1 dead again")
        assert "hx-get" in page
        olga.act("cancel", id=waits, sink="emails", state="due")
        for history in (None, "1 day"):
            stage.sql("update relay.sinks set history = %s", history)
            assert re.search("1 delivered .* 1 cancelled or deleted", words(page := olga.page(path)))
        assert "hx-get" not in page


def test_a_hold_is_created_once_and_shows_on_the_overview(stage: Stage) -> None:
    stage.sql(
        "insert into relay.outbox (kind, payload, headers) select 'Send', '1', jsonb_build_object('tenant', n % 2)"
        " from generate_series(1, 6) n"
    )
    with stage.serve() as served:
        olga = served.user()
        for wrong in (
            {},
            {"header": "tenant"},
            {"key": "a", "for": "soon"},
            {"key": "a", "for": "6M"},
            {"key": "a", "sink": "other"},
        ):
            assert olga.post("/actions", None, action="hold", **wrong).status_code == 400
        path = olga.click(olga.page("/keys"), "Create a hold", None, sink="emails", header="tenant=1", **{"for": "2h"})
        olga.confirm(path, "wrong prices")
        assert "3 due messages are held" in olga.wait(path)
        stage.sql("update relay.actions set finished_at = null")
        olga.post(f"{path}/resume")
        olga.wait(path)
        assert stage.sql("select round(extract(epoch from until - since)) from relay.holds") == [(7200,)]
        assert stage.count("messages where state = 'held' and headers -> 'tenant' = '1'") == 3
        assert "wrong prices" in olga.page("/")


def test_nothing_changes_without_the_typed_confirmation_of_a_fresh_count(stage: Stage) -> None:
    stage.dead(2)
    with stage.serve() as served:
        olga = served.user()
        path = olga.count("discard")
        for phrase in ("", "yes", "discard 3", "discard all", "requeue 2"):
            assert "Type exactly: discard 2" in olga.post(f"{path}/confirm", phrase=phrase).text
        pause = olga.count("pause", sink="orders")
        assert "Give a reason" in olga.post(f"{pause}/confirm", phrase="pause orders", reason=" ").text
        stage.sql("update relay.actions set counted_at = counted_at - interval '16 minutes'")
        olga.post(f"{path}/confirm", phrase="discard 2")
        assert "This count is too old" in olga.page(path)
        for wrong in ({"action": "drop"}, {"action": "send", "sink": "a", "state": "due"}, {"action": "end"}):
            assert olga.post("/actions", None, **wrong).status_code == 400
        assert olga.get("/actions/99").status_code == 404
    assert (stage.count("dead"), stage.count("audit")) == (2, 0)


@pytest.mark.usefixtures("small")
@pytest.mark.parametrize(("messages", "phrase"), [(5, "5"), (9, "all")])
def test_what_came_after_the_count_is_left_alone(stage: Stage, messages: int, phrase: str) -> None:
    live = "insert into relay.outbox (kind, payload) select 'Send', '1' from generate_series(1, %s)"
    stage.sql(live, messages)
    stage.dead(messages)
    block = "insert into relay.stuck_keys (sink, key_hash, key, upto) values ('orders', 1, %s, 0)"
    stage.sql(block, "before")
    with stage.serve() as served:
        olga = served.user()
        paths = [olga.count("discard"), olga.count("cancel", sink="emails", state="due")]
        assert all(f" {phrase}</code>" in olga.page(path) for path in paths)
        paths.append(olga.count("release", sink="orders"))
        # It is older than all that were counted, but dies later.
        stage.sql("update relay.dead set id = 1 where id = %s", *stage.dead())
        stage.sql(live, 1)
        stage.sql(block, "after")
        for path in paths:
            olga.confirm(path)
            olga.wait(path)
        stage.dead()
        olga.post(f"{paths[0]}/confirm", phrase=f"discard {phrase}")
        olga.post(f"{paths[0]}/resume")
        assert f" {messages} done" in olga.wait(paths[0]), "a form that is sent twice does nothing"
    assert (stage.count("dead"), stage.count("outbox")) == (2, 1)
    assert stage.sql("select key from relay.stuck_keys where retry_at is null") == [("after",)]


@pytest.mark.usefixtures("small")
def test_an_action_is_stopped_fails_and_is_resumed_after_a_restart(stage: Stage) -> None:
    ids = stage.dead(20)
    with stage.serve() as served:
        olga = served.user()
        path = olga.count("discard")
        with locked(stage, ids[4]):
            olga.confirm(path)
            wait_for_the_lock(stage)
            assert "running" in (said := words(olga.page(path)))
            assert " 4 done" in said
            olga.post(f"{path}/stop")
        wait_until(lambda: " 8 done" in words(olga.page(path)), timeout=100, interval=0.1)
        assert "Stopped by olga" in olga.wait(path, "stopped")
        with locked(stage, ids[12]):
            olga.post(f"{path}/resume")
            stage.sql("select pg_terminate_backend(%s)", wait_for_the_lock(stage))
            assert "12 done The database is unavailable" in olga.wait(path, "stopped")
    assert stage.count("dead") == 8
    (later,) = stage.dead()
    # What a dashboard leaves that is killed.
    stage.sql("update relay.actions set runner = gen_random_uuid(), error = null, changed_at = now() - interval '1h'")
    with stage.serve() as served:
        root = served.user("root")
        assert "It is safe to resume it" in root.wait(path, "interrupted")
        root.post(f"{path}/resume")
        assert "20 done" in root.wait(path)
    assert stage.sql("select id from relay.dead") == [(later,)]
    by_user = "select os_user, sum(changed) from relay.audit group by 1 order by 1"
    assert stage.sql(by_user) == [("olga", 12), ("root", 8)]


def test_a_requeue_of_all_leaves_expired_messages_out(stage: Stage) -> None:
    failed, chosen, *_ = stage.dead(6)
    stage.sql("update relay.dead set expires_at = now(), expired = id <> %s", failed)
    with stage.serve() as served:
        olga = served.user()
        olga.act("requeue")
        assert stage.sql("select id, expires_at is not null from relay.outbox") == [(failed, True)]
        olga.act("requeue", id=chosen)
        assert stage.count("dead") == 4
        olga.act("requeue", expired="yes")
    assert stage.count("outbox where expires_at is null") == 5
