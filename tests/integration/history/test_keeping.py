"""What a settle keeps, and the tables of the days."""

from __future__ import annotations

import re
from contextlib import closing
from typing import Any

import psycopg
import pytest

from relay.admin.apply_plan import difference
from relay.claims.settlement import Settlement
from relay.config.load import load
from relay.database.connection import Database
from relay.history.replay import Replay, begin
from relay.maintenance.history_retention import HistoryRetention
from relay.process.worker import new_queue
from tests.harness.facts import Facts
from tests.integration.history.conftest import Site
from tests.servers.postgres import every_postgres

DAYS = """
select to_date(substr(c.relname, 9, 8), 'YYYYMMDD') - (now() at time zone 'UTC')::date
  from pg_inherits i join pg_class c on c.oid = i.inhrelid
 where i.inhparent = 'relay.history_batches'::regclass and c.relname like %s order by 1
"""
AGE = """
with gone as (delete from relay.history_batches where delivered_at > now() - interval '1 hour' returning *)
insert into relay.history_batches
select (jsonb_populate_record(g, jsonb_build_object('delivered_at', now() - make_interval(days => %s)))).*
  from (select gone::text::relay.history_batches from gone) aged (g)
"""


def days(site: Site, sink: str = "old") -> list[int]:
    """Those with a table, from today."""
    return [day for (day,) in site.outbox.sql(DAYS, f"%\\_{sink}\\_%")]


def keep(site: Site) -> None:
    with closing(Database(site.url)) as database:
        for _ in range(6):
            HistoryRetention(database).run()


def deliver_days_ago(site: Site, ago: int, sink: str = "old") -> None:
    site.outbox.insert(sink=sink)
    site.deliver(sink)
    site.outbox.sql(AGE, ago)


@every_postgres
@pytest.mark.parametrize("order", [{}, {"order": "none", "shards": 64}], ids=["ordered", "unordered"])
def test_delivered_messages_are_kept_with_their_positions(site: Site, order: dict[str, Any]) -> None:
    site.configure(old={"history": "7d", **order})
    site.write(50)
    site.outbox.sql("update relay.outbox set kind = kind where id % 3 = 0")  # The heap is not in id order.
    site.outbox.insert(sink="new")
    site.deliver("old")
    site.deliver("new")
    entries: Any = site.client.xrange("old")
    sent = {("old", at.decode(), one[b"message_id"].decode(), one[b"payload"].decode()) for at, one in entries}
    kept = site.outbox.sql("select destination, position, message_id::text, payload::text from relay.history")
    assert len(kept) == 50
    assert set(kept) == sent
    assert days(site, "new") == []


def test_rows_that_moved_since_the_claim_are_kept_and_no_others(site: Site) -> None:
    site.write(40)
    settings = load(None, site.outbox.environment).sinks["old"]
    with closing(new_queue(Database(site.url), settings, "test")) as queue:
        claim = queue.claim(10)
        assert claim is not None
        site.outbox.sql("update relay.outbox set kind = kind where id = any(%s)", claim.ids[:5])
        site.outbox.sql("vacuum full relay.outbox")
        queue.settle(claim, Settlement(delivered=claim.rows))
    assert [number for (number,) in site.outbox.sql("select id from relay.history order by id")] == claim.ids


def test_a_relay_with_an_older_configuration_leaves_no_gap(site: Site) -> None:
    site.configure(old={}, applied=False)
    site.write(60)
    site.deliver()
    assert site.outbox.count(table="history") == 60
    assert site.outbox.count("position is not null", table="history") >= 40


def test_a_history_of_jobs_leaves_no_counters_in_redis(site: Site) -> None:
    site.configure(old={"type": "sidekiq", "url": site.redis_url, "history": "1d"})
    site.write(3)
    site.deliver()
    assert site.outbox.count("position = left(replace(message_id::text, '-', ''), 24)", table="history") == 3
    assert site.client.keys("outbox-relay:pushes:*") == []


def ages(site: Site, sink: str) -> list[int]:
    """Those of the sink's messages, in days."""
    found = "select extract(day from now() - delivered_at)::int from relay.history where sink = %s order by 1"
    return [age for (age,) in site.outbox.sql(found, sink)]


def make_days(site: Site, sink: str = "old") -> None:
    today = "(now() at time zone 'UTC')::date"
    site.outbox.sql(f"select relay.make_history_table(%s, {today} - n) from unnest(array[9, 8, 7]) n", sink)


@every_postgres
def test_messages_are_deleted_by_the_age_of_each_sink_and_no_table_is_made(site: Site) -> None:
    site.configure(new={"history": "1d"})
    for ago, sink in ((9, "old"), (6, "old"), (6, "new"), (0, "new")):
        site.outbox.insert(sink=sink)
        site.deliver(sink)
        site.outbox.sql(AGE, ago)
    assert re.findall(r'sink "(\w+)" has a history from', site.run("status", "--check", code=3)) == ["new", "old"]
    keep(site)
    assert (ages(site, "old"), ages(site, "new"), days(site)) == ([6], [0], [])
    site.configure(new={}, applied=False)
    with closing(Database(site.url)) as database:
        assert difference(database.query, load(None, site.outbox.environment)).removed == {("new: its history",)}
    site.run("apply", "--yes")
    keep(site)
    assert (ages(site, "old"), ages(site, "new")) == ([6], [])


def test_one_run_deletes_a_bounded_part_and_says_that_more_is_left(site: Site) -> None:
    deliver_days_ago(site, 9)
    columns = "sink, claimed_at, delivered_at, worker, ids, message_ids, kinds, keys, payloads, bodies, headers"
    columns += ", max_attempts, created_ats, transactions"
    copy = f"insert into relay.history_batches (bytes, {columns}) select %s, {columns} from relay.history_batches"
    site.outbox.sql(f"{copy}, generate_series(1, 1002)", 1)

    def prune() -> tuple[bool, int]:
        return site.outbox.sql("select relay.keep_history()")[0][0], site.outbox.count(table="history_batches")

    assert prune() == (True, 3)
    site.outbox.sql("update relay.history_batches set bytes = 40 * 2 ^ 20")
    assert [prune(), prune()] == [(True, 1), (False, 0)]


@every_postgres
def test_the_owners_daily_tables_are_used_and_dropped(site: Site) -> None:
    make_days(site)
    for ago in (9, 8, 7):
        deliver_days_ago(site, ago)
    assert site.outbox.sql("select from only relay.history_batches") == []
    keep(site)
    assert (days(site), ages(site, "old")) == ([-7], [7])


def test_a_day_that_is_in_use_stays_and_holds_up_nothing(site: Site) -> None:
    site.outbox.sql("select relay.make_history_table('old', (now() at time zone 'UTC')::date - 9)")
    deliver_days_ago(site, 9)
    with psycopg.connect(site.outbox.url) as report:
        report.execute("set transaction isolation level repeatable read")
        report.execute("select count(*) from relay.history")
        site.outbox.sql("select relay.make_history_table('old', (now() at time zone 'UTC')::date - 8)")
        keep(site)
        assert days(site) == [-9]
    with closing(Database(site.url)) as database:
        begin(database, Replay(None, "old", "old", "relay replay --sink old", last_batch=10**9))
    deliver_days_ago(site, 8)
    keep(site)
    assert (days(site), ages(site, "old")) == ([-9], [8, 9])
    site.outbox.sql("update relay.replays set changed_at = now() - interval '1 hour'")
    found = site.run("status", "--check", code=3)
    assert "Continue it: relay replay --sink old" in found
    assert found == Facts('sink "old" ... history ... overdue ... 1')
    site.run("replay", "--sink", "old", "--abandon")
    keep(site)
    assert (days(site), ages(site, "old")) == ([], [])
    site.run("status", "--check")


def test_a_sequence_that_is_behind_the_history_is_advanced(site: Site) -> None:
    site.write(3)
    site.deliver()
    site.outbox.sql("select setval('relay.outbox_id_seq', 1)")
    site.run("apply")
    assert site.outbox.insert()[0] > site.outbox.sql("select max(batch) from relay.history")[0][0]
