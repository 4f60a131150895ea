"""River: the table of its migrations 2 to 6, and a stand-in for JobSchedule, JobGetAvailable and a completed job."""

from __future__ import annotations

from relay.adopt.libraries.river import River
from tests.contract.adopt.stand_in import Conn, StandIn

MADE = """
create type river_job_state as enum (
  'available', 'cancelled', 'completed', 'discarded', 'pending', 'retryable', 'running', 'scheduled');
create table river_job (
  id bigserial primary key, state river_job_state not null default 'available', attempt smallint not null default 0,
  max_attempts smallint not null, attempted_at timestamptz, created_at timestamptz not null default now(),
  finalized_at timestamptz, scheduled_at timestamptz not null default now(), priority smallint not null default 1,
  args jsonb not null, attempted_by text[], errors jsonb[], kind text not null, metadata jsonb not null default '{}',
  queue text not null default 'default', tags varchar(255)[] not null default '{}', unique_key bytea,
  unique_states bit(8),
  check ((finalized_at is null) = (state not in ('cancelled', 'completed', 'discarded'))));
create function river_job_state_in_bitmask(bitmask bit(8), state river_job_state) returns boolean language sql immutable
  as $$ select case state when 'available' then get_bit(bitmask, 7) when 'completed' then get_bit(bitmask, 5)
                       when 'retryable' then get_bit(bitmask, 2) when 'scheduled' then get_bit(bitmask, 0)
                        else 0 end = 1 $$;
create unique index river_job_unique_idx on river_job (unique_key)
 where unique_key is not null and unique_states is not null and river_job_state_in_bitmask(unique_states, state);
create index river_job_prioritized_fetching_index on river_job (state, queue, priority, scheduled_at, id);
create table river_queue (name text primary key, paused_at timestamptz);
create table river_leader (leader_id text not null, elected_at timestamptz not null, expires_at timestamptz not null,
  name text primary key)
"""


class TestRiver(StandIn):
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
    take = """
        with staged as (
          update river_job set state = 'available'
           where id in (select id from river_job where state in ('retryable', 'scheduled') and scheduled_at <= now()
                           for update skip locked))
        update river_job set state = 'running', attempt = attempt + 1, attempted_at = now(),
               attempted_by = array_append(attempted_by, 'native')
         where id = (select id from river_job where state = 'available' and scheduled_at <= now()
                      order by priority, scheduled_at, id limit 1 for update skip locked) returning id::text
    """
    done = (
        "update river_job set state = 'completed', finalized_at = now() where id = %(id)s::bigint and state = 'running'"
    )
    select = "select *, args::text as args from river_job where id = %(id)s::bigint"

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

    def test_batch_beside_native_workers_is_larger_than_for_other_libraries(self, url: str, conn: Conn) -> None:
        self.add(conn, 100)
        with self.mover(url, share=99, shared_rate=500) as mover:
            mover.round()
        assert mover.moved == 50

    def test_paused_queue_waits_and_a_unique_job_is_left_to_river_until_it_is_available(
        self, url: str, conn: Conn
    ) -> None:
        conn.execute("insert into river_queue values ('default', now()), ('other', null)")
        (paused,) = self.add(conn)
        conn.execute(
            "insert into river_job (kind, args, max_attempts, queue, state, unique_key, unique_states) values"
            " ('u', '{}', 9, 'other', 'available', 'k', b'00000001'),"
            " ('u', '{}', 9, 'other', 'retryable', 'k', b'00000001')"
        )
        with self.mover(url) as mover:
            self.move_all(mover)
            assert [one.kind for one in self.moved(conn)] == ["u"]
            conn.execute("update river_queue set paused_at = null")
            self.move_all(mover)
        assert self.ids(conn)[1:] == [paused]
