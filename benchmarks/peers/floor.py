"""The floor of a steady flow: a bare leased loop from a plain table to a Redis stream.

One statement and one durable commit delete the last batch, lock the next, and renew one lease. There are no retries,
holds or shards. Arguments: the database's URL, and that of Redis.
"""

import sys

import psycopg
import redis

ROUND = """
with sent as (
  delete from outbox where id = any(%(sent)s::bigint[])
), next as (
  select id, payload from outbox where id <> all(%(sent)s::bigint[]) order by id limit 1000 for update skip locked
), leased as (
  update lease set ids = array(select id from next), until = now() + interval '30 s'
)
select id, convert_to(payload::text, 'UTF8') from next
"""


def main(url: str, redis_url: str) -> None:
    broker = redis.Redis.from_url(redis_url)
    options = "-c enable_seqscan=off -c jit=off -c plan_cache_mode=force_generic_plan"
    with psycopg.connect(url, autocommit=True, options=options, application_name="floor") as conn:
        conn.execute("listen outbox")
        sent: list[int] = []
        while True:
            # What has been notified so far is committed, so the next statement sees it.
            list(conn.notifies(timeout=0) if sent else conn.notifies(timeout=1, stop_after=1))
            rows = conn.execute(ROUND, {"sent": sent}, prepare=True, binary=True).fetchall()
            with broker.pipeline(transaction=False) as pipeline:
                for _, payload in rows:
                    pipeline.xadd("floor", {"payload": payload})
                pipeline.execute()
            sent = [number for number, _ in rows]


if __name__ == "__main__":
    main(*sys.argv[1:])
