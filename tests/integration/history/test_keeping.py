"""What a settle keeps, and the tables of the days."""

from __future__ import annotations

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
from tests.facts import Facts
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


@every_postgres
def test_days_are_made_ahead_and_dropped_by_the_age_of_each_sink(site: Site) -> None:
    site.configure(new={"history": "1d"})
    for ago in (9, 8, 7):
        deliver_days_ago(site, ago)
    deliver_days_ago(site, 7, "new")
    keep(site)
    assert (days(site), days(site, "new")) == ([-7, 0, 1, 2], [0, 1, 2])
    site.configure(new={}, applied=False)
    with closing(Database(site.url)) as database:
        assert difference(database.query, load(None, site.outbox.environment)).removed == {("new: its history",)}
    site.run("apply", "--yes")
    keep(site)
    assert (days(site), days(site, "new")) == ([-7, 0, 1, 2], [])


def test_a_day_that_is_in_use_stays_and_holds_up_nothing(site: Site) -> None:
    deliver_days_ago(site, 9)
    with psycopg.connect(site.outbox.url) as report:
        report.execute("set transaction isolation level repeatable read")
        report.execute("select count(*) from relay.history")
        deliver_days_ago(site, 8)
        keep(site)
        assert days(site) == [-9, 0, 1, 2]
    with closing(Database(site.url)) as database:
        begin(database, Replay(None, "old", "old", "relay replay --sink old", last_batch=10**9))
    keep(site)
    assert days(site) == [-9, 0, 1, 2]
    site.outbox.sql("update relay.replays set changed_at = now() - interval '1 hour'")
    found = site.run("status", "--check", code=3)
    assert "Continue it: relay replay --sink old" in found
    assert found == Facts('sink "old" ... history ... overdue ... 1')
    site.run("replay", "--sink", "old", "--abandon")
    keep(site)
    assert days(site) == [0, 1, 2]
    site.run("status", "--check")


def test_a_sequence_that_is_behind_the_history_is_advanced(site: Site) -> None:
    site.write(3)
    site.deliver()
    site.outbox.sql("select setval('relay.outbox_id_seq', 1)")
    site.run("apply")
    assert site.outbox.insert()[0] > site.outbox.sql("select max(batch) from relay.history")[0][0]
