"""A role with the grants that the guides of schema 20 gave still counts and moves ordinary jobs."""

import re
from contextlib import closing
from typing import ClassVar

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from relay.adopt.inventory.report import read_inventory
from relay.adopt.testing.native import SINK
from relay.basics.statements import statement
from relay.database.connection import Database
from tests.compat.releases import released_text
from tests.contract.adopt import (
    test_bullmq,
    test_celery,
    test_delayed_job,
    test_good_job,
    test_graphile_worker,
    test_oban,
    test_pgboss,
    test_pgmq,
    test_pgqueuer,
    test_procrastinate,
    test_que,
    test_river,
    test_solid_queue,
)


class PgQueuer(test_pgqueuer.TestPgQueuer):
    prefix = ""
    options: ClassVar = {}


SIDES = [
    test_bullmq.TestBullMq,
    test_celery.TestCelery,
    test_delayed_job.TestDelayedJob,
    test_good_job.TestGoodJob,
    test_graphile_worker.TestGraphileWorker,
    test_oban.TestOban,
    test_pgboss.TestPgBoss,
    test_pgmq.TestPgmqDeletes,
    PgQueuer,
    test_procrastinate.TestProcrastinate,
    test_que.TestQue,
    test_river.TestRiver,
    test_solid_queue.TestSolidQueue,
]
WARNED = {"oban": ["grant delete"], "pgboss": ["grant select"]}

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("suite", SIDES, ids=lambda suite: suite.library.name)
def test_jobs_move_with_the_grants_of_the_released_guide(relay_database_url, suite):
    side, name = suite(), suite.library.name
    side.held = {}
    side.create(relay_database_url)
    guide = released_text(20, f"docs/migrating/{name}.md")
    (grants,) = re.findall(r"```sql\n(grant .*?)```", guide, re.DOTALL)
    url = make_conninfo(relay_database_url, options="-c role=relay_worker")
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute(statement("adopt/testing/add_sink"), {"sink": SINK})
        conn.execute(grants.encode())
        ids = [*side.add(conn, 2), *side.add(conn, attempts=1)]
        with closing(Database(url, brief=True)) as database:
            stock = read_inventory(database, side.adoption(), None)
        assert sum(count.due for count in stock.counts) == len(ids)
        assert [re.findall(r"grant \w+", line)[0] for line in stock.unknown] == WARNED.get(name, [])
        with side.mover(url) as mover:
            side.move_all(mover)
        assert (sorted(side.ids(conn)), side.claim(conn)) == (sorted(ids), None)
