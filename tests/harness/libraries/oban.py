"""Oban for Elixir: a table with its columns, and stand-ins for its worker, its stager and its pruner."""

from relay.adopt.libraries.oban import Oban
from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import StandIn

MADE = """
create type oban_job_state as enum (
  'available', 'suspended', 'scheduled', 'executing', 'retryable', 'completed', 'discarded', 'cancelled');
create table oban_jobs (
  id bigserial primary key, state oban_job_state not null default 'available', queue text not null default 'default',
  worker text not null, args jsonb not null default '{}', errors jsonb[] not null default '{}',
  attempt integer not null default 0, max_attempts integer not null default 20,
  inserted_at timestamp not null default timezone('UTC', now()),
  scheduled_at timestamp not null default timezone('UTC', now()),
  attempted_at timestamp, completed_at timestamp, attempted_by text[], discarded_at timestamp, priority integer not null
  default 0, tags text[] default '{}', meta jsonb default '{}', cancelled_at timestamp,
  constraint attempt_range check (attempt between 0 and max_attempts));
create index oban_jobs_fetching on oban_jobs (state, queue, priority, scheduled_at, id);
create unlogged table oban_peers (
  name text primary key, node text not null, started_at timestamp not null, expires_at timestamp not null)
"""
AS_IN_PYTHON = """
alter table oban_jobs alter attempt type smallint, alter max_attempts type smallint, alter priority type smallint,
  alter id drop default, drop errors, add errors jsonb not null default '[]';
drop sequence oban_jobs_id_seq;
alter table oban_jobs alter id add generated always as identity;
alter table oban_peers rename started_at to elected_at;
alter table oban_peers rename to oban_leaders
"""
"""How the tables of Oban 0.7 for Python differ. The drill runs that package itself."""
NOW = "timezone('UTC', now())"
# As in Oban, stager and pruner choose their jobs without a lock, and do not look at them again.
STAGE = f"""
update oban_jobs set state = 'available' where id = any (array(
  select id from oban_jobs where state in ('scheduled', 'retryable') and scheduled_at <= {NOW} limit 5000))
"""
PRUNE = "delete from oban_jobs where id = any (array(select id from oban_jobs where state = 'completed'))"


class ObanSide(StandIn):
    """Its times have no zone, and are UTC whatever the session's zone is."""

    library = Oban
    volatile = frozenset({"id", "attempted_at", "attempted_by", "inserted_at", "completed_at", "scheduled_at"})
    made = MADE
    insert = """
        insert into oban_jobs (worker, queue, args, attempt, state, scheduled_at)
        values (%(kind)s, %(queue)s, '{"n": 1.50}', %(attempts)s,
                (case when %(due_in)s::float8 is not null then 'scheduled' when %(attempts)s > 0 then 'retryable'
                      else 'available' end)::oban_job_state,
                timezone('UTC', now() + make_interval(secs => coalesce(%(due_in)s, 0)))) returning id::text
    """
    take = f"""
        update oban_jobs set (state, attempt, attempted_by, attempted_at) = ('executing', attempt + 1, '{{n}}', {NOW})
         where attempt < max_attempts and id = (
           select id from oban_jobs where (state, queue) = ('available', 'default')
            order by priority, scheduled_at, id limit 1 for update skip locked)
        returning id::text
    """
    done = f"update oban_jobs set state = 'completed', completed_at = {NOW} where id = %(id)s::bigint"

    def claim(self, conn: Conn) -> str | None:
        """Oban's leader stages once a second. Here a worker does, when nothing is available."""
        if (native_id := super().claim(conn)) is not None:
            return native_id
        with conn.transaction():
            if self._row(conn, "select pg_try_advisory_xact_lock(hashtext('leader'))")[0]:
                conn.execute(STAGE)
        return super().claim(conn)

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "insert into oban_jobs (worker, args)"
            " values ('app.send', (repeat('[', 600) || repeat(']', 600))::jsonb) returning id::text",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'args' from oban_jobs j where id = %(id)s::bigint"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]
