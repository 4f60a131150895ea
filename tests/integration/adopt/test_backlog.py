"""A batch costs the same however many jobs wait.

Some libraries have no index in the order of all jobs, so that "order by" sorts the backlog. Others have one of all that
waits, which a plan may prefer to the primary key.
"""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from relay.adopt.polling.table_transfer import move
from relay.database.session import OPTIONS
from tests.contract.adopt import (
    test_bullmq,
    test_delayed_job,
    test_good_job,
    test_oban,
    test_pgboss,
    test_procrastinate,
    test_que,
    test_river,
)

BACKLOG = 10_000
READ = "select sum(seq_tup_read + idx_tup_fetch) from pg_stat_xact_user_tables"


@pytest.mark.parametrize(
    ("suite", "fresh"),
    [
        pytest.param(test_river.TestRiver, "'id', n", id="river"),
        pytest.param(test_oban.TestOban, "'id', n", id="oban"),
        pytest.param(test_que.TestQue, "'id', n", id="que"),
        pytest.param(test_delayed_job.TestDelayedJob, "'id', n", id="delayed_job"),
        pytest.param(test_procrastinate.TestProcrastinate, "'id', n", id="procrastinate"),
        pytest.param(test_good_job.TestGoodJob, "'id', md5(n::text)", id="good_job"),
        pytest.param(test_pgboss.TestPgBoss, "'id', md5(n::text)", id="pgboss"),
        pytest.param(test_bullmq.TestBullMq, "'id', n, 'seq', n", id="bullmq"),
    ],
)
def test_batch_does_not_read_the_backlog(relay_database_url: str, suite: Any, fresh: str) -> None:
    side = suite()
    side.create(relay_database_url)
    adoption = side.adoption()
    table = ".".join(adoption.adapter.table)
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("insert into relay.sinks (name) values ('main')")
        side.add(conn)
        conn.execute(
            f"insert into {table} select copy.* from {table} j, generate_series(2, {BACKLOG}) n,"
            f" jsonb_populate_record(j, jsonb_build_object({fresh})) copy".encode()
        )
    for statistics in ("select", f"analyze {table}"):
        with psycopg.connect(relay_database_url, options=" ".join(OPTIONS)) as relay:
            relay.execute(statistics.encode())
            assert move(relay, adoption, 100, ()).moved == 100
            assert relay.execute(READ).fetchall()[0][0] < BACKLOG / 3, statistics
