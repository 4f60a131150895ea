"""What was committed, as the database itself says: triggers write it down in the writers' own transactions.

So nothing has to be guessed where a commit's answer was lost, or the server crashed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

import psycopg

INSTALL = """
create table public.model_audit (
  at bigint generated always as identity, what text, id bigint, sink text, number bigint, key text, dedupe_key text,
  later boolean, kind text, xact xid8 default pg_current_xact_id(), snapshot pg_snapshot default pg_current_snapshot()
);
create table public.model_enqueued (
  number bigint, kind text, dedupe_key text, before pg_snapshot, answer uuid, after pg_snapshot,
  xact xid8 default pg_current_xact_id()
);
create table public.model_ticks (schedule text, tick timestamptz, written_at timestamptz default clock_timestamp());
grant insert, select on public.model_audit, public.model_enqueued to public;
create function public.model_audit() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
  v_row constant jsonb := to_jsonb(case when tg_op = 'DELETE' then old else new end);
  v_what text := tg_argv[0];
  v_callers text;
begin
  if tg_op = 'DELETE' then
    get diagnostics v_callers = pg_context;
    v_what := case when v_callers ~ 'drop_at_commit|may_claim' then 'dropped' else v_what end;
  end if;
  insert into public.model_audit (what, id, sink, number, key, dedupe_key, later, kind)
  values (v_what, (v_row ->> 'id')::bigint, v_row ->> 'sink', (v_row -> 'payload' ->> 0)::bigint, v_row ->> 'key',
          v_row ->> 'dedupe_key', v_row ->> 'run_at' is not null, v_row ->> 'kind');
  return null;
end
$$;
create trigger model_audit after insert on relay.outbox for each row execute function public.model_audit('live');
create trigger model_audit after insert on relay.dead for each row execute function public.model_audit('dead');
create trigger model_audit_gone after delete on relay.outbox for each row when (old.dedupe_key is not null)
  execute function public.model_audit('gone');
create function public.model_tick() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
declare
  v_tick constant timestamptz := new.headers ->> 'relay.tick';
begin
  insert into public.model_ticks (schedule, tick) values (new.headers ->> 'relay.schedule', v_tick);
  new.payload := json_build_array(10 * extract(epoch from v_tick)::bigint + (new.payload ->> 2)::int,
                                  new.payload ->> 1);
  return new;
end
$$;
create trigger model_tick before insert on relay.outbox for each row when (new.payload ->> 0 = 'tick')
  execute function public.model_tick();
"""
READ = """
select what, id, sink, number, later, (extract(epoch from pg_xact_commit_timestamp(xact::xid)) * 1000000)::bigint
  from public.model_audit
 where what in ('dead', 'dropped') or what = 'live' and coalesce(dedupe_key, '') not like 'consumed:%' order by at
"""
"""What a consumer stores is no new message."""


@dataclass
class Committed:
    """Messages of one sink."""

    ids: dict[int, int] = field(default_factory=dict)
    """By number."""
    times: dict[int, int] = field(default_factory=dict)
    """When the transactions that wrote them committed, in microseconds, by number."""
    died: set[int] = field(default_factory=set)
    """Numbers of those that were dead at some time."""
    dropped: set[int] = field(default_factory=set)
    """Numbers of those that were deleted as duplicates. `duplicates.py` checks that this was right."""
    unordered: set[int] = field(default_factory=set)
    """Numbers of those that have no place in the order: scheduled, or routed later than written."""


def install(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(INSTALL)


def read(url: str, consumers: Mapping[str, str]) -> dict[str, Committed]:
    """By sink. The messages of a sink that is a key of `consumers` count for its consumer."""
    found: dict[str, Committed] = defaultdict(Committed)
    unrouted: set[int] = set()
    with psycopg.connect(url) as conn:
        for what, id, sink, number, later, time in conn.execute(READ):
            if sink == "unrouted":
                unrouted.add(number)
                continue
            of = found[consumers.get(sink, sink)]
            if what == "dead":
                of.died.add(number)
            elif what == "dropped":
                of.dropped.add(number)
            else:
                of.ids.setdefault(number, id)
                of.times.setdefault(number, time)
                if later or number in unrouted:
                    of.unordered.add(number)
    return found
