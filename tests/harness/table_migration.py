"""An application's migration that indexes a table and then alters it, timed so that it meets a waiting relay."""

from concurrent.futures import ThreadPoolExecutor

import psycopg

from tests.servers.base import autocommit, wait_until

WAITERS = """
select array_agg(mode) filter (where granted)
  from pg_locks
 where relation = %s::regclass and database = (select oid from pg_database where datname = current_database())
 group by pid
having not bool_and(granted)
"""


def migrate_during(url, table, work, first_mode="share"):
    """Run `work` to its end, which it must reach by retrying. Return whether it had to wait for the migration.

    PostgreSQL aborts the migration if the relay waits for the table while it holds another lock on it. The wait is
    brief, so the locks are checked too.
    """
    with ThreadPoolExecutor(1) as pool, autocommit(url) as observer, psycopg.connect(url) as migration:
        migration.execute(f"lock table only {table} in {first_mode} mode")
        task, waiters = pool.submit(work), []

        def has_met():
            waiters.extend(observer.execute(WAITERS, [table]))
            return waiters or task.done()

        wait_until(has_met, interval=0.005)
        migration.execute(f"lock table only {table} in access exclusive mode")
        migration.commit()
        task.result()
    assert [held for (held,) in waiters if held] == [], f"the locks that were held on {table} during a wait for it"
    return bool(waiters)
