"""`relay replay`: into the same sink, and to seed a new one."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest

from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.history import replay as work
from relay.history import seeding
from tests.harness.clock import replace_time
from tests.hostile.rows import HOSTILE, REFUSED
from tests.integration.history.conftest import Site
from tests.servers.base import wait_until
from tests.servers.sqs_stub import SqsStub

REPLAY = ("replay", "--sink", "old", "--yes")
SEED = (*REPLAY, "--to-sink", "new")
ALL = {"kind": "*", "sink": "old"}
CONTENT = """
select message_id, kind, key, payload::text, body, max_attempts, created_at::text,
       md5((coalesce(headers, '{}') - 'relay.at' - 'relay.replay')::text)
"""


def interrupt(site: Site, *command: str) -> None:
    """Run a replay that is ended after its first step, of seven messages."""

    def stop(seconds: float) -> None:
        assert seconds <= 0.2
        raise KeyboardInterrupt

    with site.patch.context() as patch:
        replace_time(patch, work, sleep=stop)
        site.run(*command, "--rate", "35/s", code=130)


def test_a_replay_has_the_same_ids_and_order_and_says_what_it_is(site: Site) -> None:
    site.write(100)
    site.deliver()
    first, order = site.entries("old"), site.by_key("old")
    assert site.json(*REPLAY, "--dry-run")["matched"] == 100
    assert site.outbox.count() == site.outbox.count(table="replays") == 0
    for number in (1, 2):  # The second one does not replay the first.
        site.client.delete("old")
        assert site.json(*REPLAY, "--reason", "lost")["replayed"] == 100
        assert site.outbox.count("priority = 'low'") == 100
        site.deliver()
        again = site.entries("old")
        assert {one.pop(b"header:relay.replay") for one in again} == {b"%d" % number}
        assert sorted(map(sorted, map(dict.items, again))) == sorted(map(sorted, map(dict.items, first)))
        assert site.by_key("old") == order
    audited = "select command, filter ->> 'sink', reason, sum(changed) from relay.audit group by 1, 2, 3"
    assert site.outbox.sql(audited) == [("relay replay", "old", "lost", 200)]
    site.outbox.insert(headers='{"relay.replay": 1}')  # A consumer has passed its headers on.
    site.deliver()
    assert site.json(*REPLAY, "--dry-run")["matched"] == 101


def test_filters(site: Site) -> None:
    site.write(10, "order_made")
    site.deliver()
    ((between,),) = site.outbox.sql("select to_json(clock_timestamp()) #>> '{}'")
    site.write(20, "order.paid")
    site.deliver()
    filters = {
        ("--kind", "order_*"): 10,
        ("--key", "3"): 6,
        ("--from", between): 20,
        ("--to", between): 10,
        ("--to", "1h"): 0,
    }
    assert {given: site.json(*REPLAY, *given)["replayed"] for given in filters} == filters
    assert site.json(*SEED, "--key", "3", "--kind", "*.paid") | {"replay": 0} == {
        "replay": 0, "matched": 4, "replayed": 4, "routes": [], "dry_run": False,
    }  # fmt: skip
    assert "keeps no history" in site.run("replay", "--sink", "new", code=2)
    for since, until in (("1h", "2h"), ("2026-02-01T00:00:00Z", "2026-01-01T00:00:00Z")):
        assert "expected --from before --to" in site.run(*REPLAY, "--from", since, "--to", until, code=2)


def test_an_interrupted_replay_continues_and_ends_where_it_was_meant_to(site: Site) -> None:
    site.patch.setattr(work, "BATCHES", 2)
    site.write(100)
    site.deliver()
    order = site.by_key("old")
    site.client.delete("old")
    interrupt(site, *REPLAY)
    assert site.outbox.count() == 7
    with closing(Database(site.url)) as database:
        stale = work.unfinished(database, "old")
        assert stale is not None
        interrupt(site, *REPLAY)
        with pytest.raises(ActionRequired, match="another process"):
            work.run(database, stale, None, lambda _: None)
    assert "Continue it: relay replay --sink old;" in site.run(*REPLAY, "--key", "1", code=1)
    site.outbox.insert(key="live", payload="[0]")
    site.deliver()
    assert site.json(*REPLAY) == {"replay": 1, "matched": 86, "replayed": 100, "routes": [], "dry_run": False}
    site.deliver()
    assert site.by_key("old") == order | {b"live": [0]}


def test_a_settle_that_commits_late_is_waited_for(site: Site) -> None:
    site.write(1)
    site.deliver()
    with closing(Database(site.url)) as own, ThreadPoolExecutor() as threads, psycopg.connect(site.outbox.url) as late:
        late.execute("lock table only relay.history_batches in row exclusive mode")
        found = threads.submit(work.horizon, own)
        asked = "select 1 from pg_stat_activity where datname = current_database() and query ~ 'virtualtransaction'"
        wait_until(lambda: len(site.outbox.sql(asked)) == 2)
        with pytest.raises(TimeoutError):
            found.result(0.2)
        late.commit()
        assert found.result(60) >= site.outbox.sql("select max(batch) from relay.history")[0][0]


def test_a_seeded_sink_gets_history_backlog_and_live_messages_once_and_in_order(site: Site) -> None:
    site.write(60)
    site.deliver()
    interrupt(site, *SEED)
    site.configure(routes=[ALL, {"kind": "*", "sink": "new"}])  # Too early: they wait for the join.
    site.write(30)
    site.deliver()
    site.write(30)
    with site.engine("old") as engine:
        assert engine.queue.claim(10) is not None
    site.outbox.sql("insert into relay.outbox (kind, payload, run_at) values ('later', '[]', now() + interval '1 day')")
    site.outbox.sql("update relay.outbox set run_at = 'infinity' where key = '1' and sink = 'old'")
    assert site.json(*SEED)["routes"] == [{"kind": "*", "sink": "new"}]
    assert "no difference" in site.run("apply", "--dry-run")
    site.write(30)
    site.deliver("new")
    assert site.by_key("new") == {b"%d" % key: list(range(key or 5, 151, 5)) for key in range(5)}
    assert site.outbox.count("sink = 'new' and run_at > now() + interval '23 hours'") == 1
    assert "gets live messages already" in site.run(*SEED, code=2)


def test_the_join_waits_for_a_small_backlog_and_for_open_writers(site: Site) -> None:
    site.patch.setattr(seeding, "JOIN_MESSAGES", 10)
    site.write(20)
    said: list[str] = []
    with psycopg.connect(site.outbox.url) as writer, closing(Database(site.url)) as database:
        writer.execute("insert into relay.outbox (kind, key, payload) values ('made', 'late', '[0]')")

        def remedy(text: str) -> None:
            said.append(text)
            site.deliver() if "undelivered" in text else writer.commit()

        site.patch.setattr(seeding, "PAUSE_S", 0.0)
        one = work.Replay(None, "old", "new", "")
        work.begin(database, one)
        seeding.seed(database, one, None, None, lambda _: None, remedy)
    assert "at most 10 undelivered" in said[0]
    assert "open transactions" in said[1]
    site.deliver("new")
    assert site.by_key("new") == site.by_key("old") | {b"late": [0]}


def test_a_dead_message_is_seeded_while_it_blocks_its_key(site: Site) -> None:
    site.configure(old={"history": "7d", "after_dead": "block", "message_bytes": 100})
    site.outbox.insert(key="0", payload=json.dumps([0, "x" * 200]))
    site.write(10)
    site.deliver()
    site.run(*SEED)
    site.deliver("new")
    assert site.by_key("new")[b"0"] == [0, 5, 10]


def test_a_kind_narrows_the_routes(site: Site) -> None:
    halves = [{"kind": "order.*", "sink": "old", "share": [0, 50]}, {"kind": "*.paid", "sink": "old"}]
    site.configure(routes=halves)
    assert "no single route matches" in site.run(*SEED, "--kind", "order.*", code=2)
    assert "no live stream" in site.run(*SEED, "--kind", "user.made", code=2)
    printed = site.run(*SEED, "--kind", "order.made")
    assert '[[routes]]\nkind = "order.made"\nsink = "new"\nshare = [0, 50]\n' in printed


def test_a_fifo_queue_does_not_take_a_replay_for_a_copy(site: Site, sqs_stub: SqsStub) -> None:
    queue = {"type": "sqs", "queue": "old.fifo", "order": "none", "client": dict(sqs_stub.client)}
    site.configure(old={**queue, "history": "1d"})
    site.write(1)
    site.deliver()
    site.run(*REPLAY)
    site.deliver()
    first, again = (entry for _, entry in sqs_stub.sent)
    assert again["MessageDeduplicationId"] == f"{first['MessageDeduplicationId']}.1"
    assert again["MessageAttributes"]["message_id"] == first["MessageAttributes"]["message_id"]
    assert site.outbox.count("position is not null", table="history") == 2


def test_jobs_say_that_they_are_replayed_and_keep_a_time_that_is_to_come(site: Site) -> None:
    sidekiq = {"type": "sidekiq", "url": site.redis_url, "schedule": "sidekiq", "history": "1d"}
    site.configure(old=sidekiq, new={"type": "celery", "url": site.redis_url, "queue": "tasks"})
    site.write(1)
    site.outbox.sql("insert into relay.outbox (kind, payload, run_at) values ('later', '[]', now() + interval '1 day')")
    site.deliver()
    site.client.flushall()
    site.run(*REPLAY)
    site.run(*SEED)
    site.deliver("old")
    site.deliver("new")
    client: Any = site.client
    assert [json.loads(job)["replay"] for job in client.lrange("queue:default", 0, -1)] == [1]
    assert [json.loads(job)["replay"] for job in client.zrange("schedule", 0, -1)] == [1]
    assert [json.loads(task)["headers"]["relay.replay"] for task in client.lrange("tasks", 0, -1)] == ["2"]
    assert site.outbox.count("sink = 'new' and run_at > now() + interval '23 hours'") == 1


@pytest.mark.parametrize("delivered", [True, False], ids=["from the history", "from the backlog"])
def test_hostile_rows_are_kept_seeded_and_traced(site: Site, delivered: bool) -> None:
    site.configure(old={"type": "memory", "history": "1d"})
    forged = [{"headers": f"""'{{"relay.replay": {value}}}'"""} for value in ("1", "1e400", '"x"', "{}", "null")]
    with psycopg.connect(site.outbox.url, autocommit=True) as conn:
        for columns in [row.columns for row in HOSTILE if row.name not in REFUSED and not row.stays] + forged:
            row = {"kind": "'made'", "key": "'k'", "payload": "'{}'", **columns}
            conn.execute(f"insert into relay.outbox ({', '.join(row)}) values ({', '.join(row.values())})".encode())
    written = site.outbox.sql(f"{CONTENT} from relay.outbox")
    assert site.json("trace", "--key", "k", "--limit", "1000")["messages"]
    if delivered:
        site.deliver()
    dead = site.outbox.sql(f"{CONTENT} from relay.dead")
    site.run(*SEED)
    seeded = site.outbox.sql(f"{CONTENT} from relay.outbox where sink = 'new'")
    assert len(seeded) > 80
    assert sorted(seeded + dead, key=repr) == sorted(written, key=repr)
    assert "\x1b" not in site.run("trace", "--key", "k", "--limit", "1000")
    assert site.run("trace", "--key", "k" * 100000).count("routed") == 2
