"""`relay erase`, with a worker's rights, over messages that real settles have left."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext

import pytest

from relay.admin import erase, erase_search
from relay.claims.settlement import Settlement
from relay.cli import main
from relay.database.connection import Database
from relay.history import replay
from tests.harness.command import Command
from tests.harness.facts import Facts
from tests.servers.base import wait_until

SECRET = "ann@example.com"
DEAD = """
insert into relay.dead (id, sink, shard, kind, key, payload, headers, message_id, attempts, error, created_at)
values (nextval('relay.outbox_id_seq'), 'old', 0, 'made', %s, %s, %s, gen_random_uuid(), 1, %s, now()) returning id
"""
BLOCK = """
insert into relay.stuck_keys (sink, key_hash, key, upto, reason)
select sink, relay.hash_of(key, null), key, id - 1, error from relay.dead where id = %s
"""


def places_with(site, text):
    """Every table of the schema in which the text occurs."""
    tables = site.outbox.sql("select tablename from pg_tables where schemaname = 'relay'")
    return {name for (name,) in tables if site.outbox.count("strpos(t::text, %s) > 0", text, table=f'"{name}" t')}


def history(site):
    return site.outbox.sql("select h::text from relay.history h order by batch, id")


def test_one_message_leaves_the_other_999_of_its_batch_as_they_were(site):
    site.configure(old={"type": "redis-stream", "url": site.redis_url, "history": "7d", "batch_messages": 1000})
    site.write(1000)
    site.outbox.sql(
        "update relay.outbox set last_error = 'said of ' || message_id, attempts = 1 where mod(id, 100) = 0"
    )
    ((wanted,),) = site.outbox.sql("select message_id::text from relay.outbox where id = 500")
    site.deliver()
    before = history(site)
    assert site.json("erase", wanted, "--dry-run")["history"] == 1
    assert history(site) == before

    assert "erased 1 message" in site.run("erase", "--message-id", wanted, "--yes", "--reason", "ticket 88")
    assert history(site) == [row for row in before if wanted not in row[0]]
    assert len(history(site)) == 999
    assert places_with(site, wanted) == {"audit"}
    assert site.outbox.sql("select count(*) from relay.history_batches, jsonb_object_keys(failures)") == [(9,)]
    arrays = site.outbox.sql(
        "select attname from pg_attribute where attrelid = 'relay.history_batches'::regclass and attndims > 0"
    )
    for (name,) in arrays:
        assert site.outbox.count(f"cardinality({name}) <> cardinality(ids)", table="history_batches") == 0, name
    (run,) = site.json("audit")
    assert (run["changed"], run["reason"], run["filter"]) == (1, "ticket 88", {"message_ids": [wanted]})


def test_a_second_condition_of_one_option_is_not_dropped(outbox):
    outbox.configure({"main": {}})
    outbox.insert(2, key="b", headers=json.dumps({"tenant": "acme", "customer": "bob"}))
    relay = Command(outbox.url, outbox.folder)
    for option, first, last in (("--header", "customer=ann", "tenant=acme"), ("--key", "a", "b")):
        done = relay.run("erase", option, first, option, last, "--yes")
        assert (done.returncode, outbox.count()) == (2, 2)
        assert f"expected {option} once, got it 2 times" in done.stderr


@pytest.mark.parametrize("by", [("--key", SECRET), ("--header", f"customer={SECRET}")], ids=["key", "header"])
def test_nothing_of_the_value_is_left_anywhere(site, by):
    mine = {"key": SECRET, "payload": json.dumps([SECRET]), "headers": json.dumps({"customer": SECRET})}
    site.write(10)
    site.outbox.insert(3, **mine)
    site.deliver()
    site.outbox.insert(2, **mine)
    site.deliver()
    ((dead,),) = site.outbox.sql(DEAD, *mine.values(), f"no such user: {SECRET}")
    site.outbox.sql(BLOCK, dead)
    site.outbox.insert(2, **mine)
    site.deliver()
    assert site.outbox.count("run_at = 'infinity'") == 2
    site.outbox.insert(**mine, run_at="2999-01-01")
    site.outbox.insert(**mine, sink="new")
    site.write(5)

    done = site.json("erase", *by, "--yes")
    assert done["sinks"] == {
        "new": {"pending": 1, "dead": 0, "history": 0},
        "old": {"pending": 3, "dead": 1, "history": 5},
    }
    assert (done["erased"], done["keys_blocked"], done["keys_unblocked"], done["mentions"]) == (10, 0, 1, {})
    assert places_with(site, SECRET) == set()
    assert (site.outbox.count(), len(history(site))) == (5, 10)
    assert site.outbox.count("ids = '{}'", table="history_batches") == 0
    assert site.json("audit")[0]["changed"] == 10


def test_a_key_with_other_messages_stays_blocked_without_the_error(site):
    ((dead,),) = site.outbox.sql(DEAD, "k", "{}", None, f"no such user: {SECRET}")
    site.outbox.sql(BLOCK, dead)
    site.outbox.insert(key="k")
    assert site.run("erase", str(dead), "--yes") == Facts("keys ... blocked ... 1")
    site.deliver()
    assert (site.entries("made"), places_with(site, SECRET)) == ([], set())
    assert site.outbox.count("retry_at is null", table="stuck_keys") == 1


def test_all_copies_go_unless_a_sink_is_named(site):
    site.outbox.insert(sink="old,new")
    site.outbox.insert(sink="old,new")
    (first, _), _, (_, second), _ = site.outbox.sql("select id, message_id::text from relay.outbox order by id")
    assert site.json("erase", str(first), "--yes")["erased"] == 2
    assert site.json("erase", second, "--sink", "new", "--yes")["erased"] == 1
    assert site.json("erase", "99999", "--yes")["erased"] == 0
    assert site.outbox.sql("select sink, message_id::text from relay.outbox") == [("old", second)]


def test_what_it_refuses(site):
    site.outbox.insert(key=SECRET)
    assert "expected a message_id, --key or --header" in site.run("erase", "--sink", "old", "--yes", code=2)
    said = site.run("erase", "--key", SECRET, "--yes", "--reason", f"{SECRET} asked", code=2)
    assert "the audit log would keep it" in said
    asked = Command(site.url, site.outbox.folder).run("erase", "--key", SECRET)
    assert (asked.returncode, site.outbox.count()) == (1, 1)
    assert "sink old: 1 pending, 0 dead, 0 in the history" in asked.stderr
    assert SECRET not in said + asked.stderr


def test_only_an_active_hold_keeps_the_key_of_an_earlier_command(site):
    site.outbox.insert(key=SECRET)
    site.deliver()
    site.run("replay", "--sink", "old", "--key", SECRET, "--yes")
    site.run("hold", "--key", SECRET, "--reason", "test")
    assert site.json("erase", "--key", SECRET, "--yes")["mentions"] == {"relay.holds": 1}
    site.run("release-hold", "--all")
    assert places_with(site, SECRET) == set()


def test_a_claimed_message_is_erased_after_its_settle(site):
    site.outbox.insert(key=SECRET)
    with site.engine("old") as engine, closing(Database(site.url)) as database, ThreadPoolExecutor() as pool:
        queue = engine.queue
        claim = queue.claim(10)
        assert "a relay has claimed them" in site.run("erase", "--key", SECRET, "--yes", "--wait", "10ms", code=1)
        batches = []
        selection = erase_search.select(database, erase_search.Selection(key=SECRET))
        running = pool.submit(
            erase.erase, database, selection, wait=60, on_progress=lambda *_: nullcontext(batches.append)
        )
        wait_until(lambda: batches)
        (later,) = site.outbox.insert(key=SECRET)
        queue.settle(claim, Settlement(delivered=claim.rows))
        result = running.result(60)
    assert (result.erased, len(result.claimed), result.remaining) == ({("old", "history"): 1}, 1, 0)
    assert site.outbox.sql("select id from relay.outbox") == [(later,)], "it was written after the erasure began"


def test_the_copy_of_a_replay_step_that_is_under_way_is_erased_too(site):
    site.write(10)
    site.deliver()
    with closing(Database(site.url)) as database, ThreadPoolExecutor() as pool:
        one = replay.Replay(None, "old", "old", "relay replay", last_batch=replay.horizon(database))
        replay.begin(database, one)
        selection = erase_search.select(database, erase_search.Selection(key="1"))
        with closing(Database(site.url)) as replaying:
            first, *rest = replay.steps(replaying.query, one, one.last_batch, 9)
            with replaying.transaction() as conn:
                replay.write(conn, one, first)
                running = pool.submit(erase.erase, database, selection, wait=60)
                wait_until(lambda: waits(site))
            assert running.result(60).erased["old", "history"] == 2
            for later in rest:
                with replaying.transaction() as conn:
                    replay.write(conn, one, later)
    assert site.outbox.sql("select count(*), count(*) filter (where key = '1') from relay.outbox") == [(8, 0)]


def waits(site):
    return site.outbox.sql(
        "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    )


def test_an_erased_job_of_a_cut_over_counts_as_taken_back(site):
    site.outbox.sql("insert into relay.cutovers (adoption, share, ledger) values ('jobs', 100, gen_random_uuid())")
    ids = site.outbox.insert(key=SECRET, headers='{"adopted_from": "jobs"}')
    site.run("erase", "--key", SECRET, "--yes")
    assert site.outbox.sql("select adoption, ids, native_ids from relay.moves") == [("jobs", ids, None)]


def test_more_messages_than_a_search_returns(site, monkeypatch):
    monkeypatch.setattr(erase_search, "PAGE_MESSAGES", 7)
    monkeypatch.setattr(erase, "BATCH_MESSAGES", 3)
    site.write(100)
    site.deliver()
    site.write(100)
    done = site.json("erase", "--key", "1", "--yes")
    assert (done["pending"], done["history"], site.outbox.count(), len(history(site))) == (20, 20, 80, 80)


def test_the_same_id_in_another_batch_is_another_message(site):
    for keys in (("a", "b"), ("b", "a")):
        for key in keys:
            site.outbox.insert(key=key)
        site.deliver()
    site.outbox.sql(
        "update relay.history_batches set ids = '{1,2}',"
        " keys = case when mod(batch, 2) = 0 then '{a,b}'::text[] else '{b,a}' end"
    )
    assert site.json("erase", "--key", "a", "--yes")["history"] == 2
    assert site.outbox.sql("select key, id from relay.history order by id") == [("b", 1), ("b", 2)]


def test_a_key_that_is_still_blocked_after_a_discard(site):
    ((dead,),) = site.outbox.sql(DEAD, SECRET, "{}", None, "no")
    site.outbox.sql(BLOCK, dead)
    site.run("dead", "discard", str(dead), "--yes")
    command = Command(site.url, site.outbox.folder)
    assert command.run("erase", "--key", SECRET).returncode == 1
    assert "no longer blocked" in command("erase", "--key", SECRET, stdin="y\n")
    assert places_with(site, SECRET) == set()


@pytest.fixture
def searches(site, monkeypatch):
    """The steps that erasures search, in a history of ten batches of which a step reads two."""
    monkeypatch.setattr(erase_search, "STEP_ROWS", 2)
    site.configure(old={"type": "redis-stream", "url": site.redis_url, "history": "7d", "batch_messages": 5})
    site.write(50)
    site.deliver()
    steps, find = [], erase_search.find_in_step
    monkeypatch.setattr(erase_search, "find_in_step", lambda *given: steps.append(given[-1]) or find(*given))
    return steps


@pytest.mark.parametrize(("step_bytes", "batches"), [(erase_search.STEP_BYTES, 2), (1, 1)])
def test_the_history_is_read_once_in_steps_with_progress(site, searches, monkeypatch, step_bytes, batches):
    monkeypatch.setattr(erase_search, "STEP_BYTES", step_bytes)
    monkeypatch.setattr("relay.runtime.terminal.PROGRESS_INTERVAL_S", 0)
    assert site.json("erase", "--key", "1", "--dry-run")["history"] == 10
    steps = [step for step in searches if step != erase_search.UNDELIVERED]
    read = [site.outbox.count("batch between %s and %s", *step, table="history_batches") for step in steps]
    assert read == [batches] * (10 // batches)
    searches.clear()
    with pytest.raises(SystemExit):
        main(["erase", "50", "--yes"])
    assert "100 of 100" in site.capture.readouterr().err
    # The step with the message is searched again after its erasure.
    assert [step for step in searches if step != erase_search.UNDELIVERED] == [*steps, steps[-1]]
    assert len(history(site)) == 49


@pytest.mark.parametrize("delivered", [False, True])
def test_copies_that_a_replay_makes_between_two_steps_are_erased(site, searches, delivered):
    def replay_once(_):
        if searches[-1] != erase_search.UNDELIVERED and not site.outbox.count(table="replays"):
            site.run("replay", "--sink", "old", "--key", "1", "--yes")
            if delivered:
                site.deliver()

    with closing(Database(site.url)) as database:
        selection = erase_search.select(database, erase_search.Selection(key="1"))
        result = erase.erase(database, selection, wait=60, on_progress=lambda *_: nullcontext(replay_once))
    assert (result.erased.total(), site.outbox.count(), len(history(site))) == (10 + 8, 0, 40)
