"""River: tables with its columns, and a worker that follows its rule. River itself runs in the drill."""

from relay.adopt.libraries.river import River
from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import StandIn

MADE = """
create type river_job_state as enum (
  'available', 'cancelled', 'completed', 'discarded', 'pending', 'retryable', 'running', 'scheduled');
create table river_job (
  id bigserial primary key, kind text, queue text default 'default', args jsonb default '{}',
  priority smallint default 1, tags varchar(255)[] default '{}', metadata jsonb default '{}',
  created_at timestamptz default now(), scheduled_at timestamptz default now(), unique_key bytea, unique_states bit(8),
  state river_job_state default 'available', max_attempts smallint default 25, attempt smallint default 0,
  attempted_by text[], attempted_at timestamptz, errors jsonb[], finalized_at timestamptz,
  constraint ended check ((state in ('completed', 'discarded', 'cancelled')) = (finalized_at is not null)));
create index on river_job (state, queue, priority, scheduled_at, id);
create table river_queue (name text primary key, paused_at timestamptz);
create table river_leader (leader_id text, elected_at timestamptz, expires_at timestamptz);
create table river_migration as select 'main' as line, 6::bigint as version
"""


class RiverSide(StandIn):
    library = River
    volatile = frozenset({"id", "attempted_at", "attempted_by", "created_at", "finalized_at", "scheduled_at"})
    made = MADE
    insert = """
        insert into river_job (kind, queue, args, max_attempts, attempt, state, scheduled_at)
        values (%(kind)s, %(queue)s, '{"n": 1.50}', 25, %(attempts)s,
                (case when %(due_in)s::float8 is not null then 'scheduled' when %(attempts)s > 0 then 'retryable'
                      else 'available' end)::river_job_state,
                now() + make_interval(secs => coalesce(%(due_in)s, 0))) returning id::text
    """
    # River's scheduler locks the jobs that it makes available, so it can be a part of the claim here.
    take = """
        update river_job set (state, attempt, attempted_by, attempted_at) = ('running', attempt + 1, '{n}', now())
         where id = (select id from river_job
                      where now() >= scheduled_at and state in ('available', 'scheduled', 'retryable')
                      order by priority, scheduled_at, id limit 1 for update skip locked)
        returning id::text
    """
    done = "update river_job set (state, finalized_at) = ('completed', now()) where id = %(id)s::bigint"

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "insert into river_job (kind, args, max_attempts)"
            " values ('app.send', (repeat('[', 600) || repeat(']', 600))::jsonb, 25) returning id::text",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'args' from river_job j where id = %(id)s::bigint"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]
