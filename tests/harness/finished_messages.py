"""Dead messages and a history, for tests of the commands that read them."""

from psycopg import Connection

from tests.harness.command import SINKS

COPY = "6f1d0c3e-8a52-4b7e-9c41-2d5e7a90b3f8"


def bury(conn: Connection, count: int) -> None:
    """Dead messages 1 to `count`: every third for orders, ten kinds, seven errors, one an hour back in time."""
    conn.execute(
        """
        insert into relay.dead (id, sink, shard, kind, key, payload, headers, message_id, attempts, max_attempts,
                                prior_tokens, error, created_at, died_at)
        select g, case when g %% 3 = 0 then 'orders' else 'emails' end, 0, 'kind.' || g %% 10, 'k' || g %% 100,
               ('{"n":  ' || g || '.10}')::json, '{"trace": "t"}', gen_random_uuid(), 20, 20,
               array[gen_random_uuid()], 'error ' || g %% 7, now() - interval '3 days',
               now() - interval '30 minutes' - least(g, 100) * interval '1 hour'
          from generate_series(1, %s) g
        """,
        [count],
    )


def bury_and_skip_ids(conn, count):
    bury(conn, count)
    conn.execute("select setval('relay.outbox_id_seq', 100)")


def with_history(relay):
    relay.configure(SINKS.replace('type = "memory"', 'type = "memory"\nhistory = "7d"'))
    relay("apply")
