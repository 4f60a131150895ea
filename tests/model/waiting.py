"""Worlds in which messages that wait are changed: writers cancel, reschedule, coalesce and let them expire, and
operators cancel, delay and hold them. Triggers write down what left the queue, and how.
"""

from __future__ import annotations

import json
import random
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

import psycopg

INSTALL = """
create table public.model_written (
  sink text, id bigint, number bigint, kind text, key text, dedupe_key text, on_duplicate text, created_at timestamptz,
  expires_at timestamptz, xact xid8 default pg_current_xact_id()
);
create table public.model_left (sink text, number bigint, how text, at timestamptz default clock_timestamp());
create table public.model_claims (ids bigint[], at timestamptz default clock_timestamp());
create table public.model_holds (
  id bigint, sink text, kind text, key text, until timestamptz, xact xid8 default pg_current_xact_id()
);
create function public.model_waiting() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
  if tg_table_name = 'claims' then
    insert into public.model_claims values (new.ids);
  elsif tg_table_name = 'holds' then
    insert into public.model_holds values (new.id, new.sink, new.kind, new.key, new.until);
  elsif tg_table_name = 'dead' then
    insert into public.model_left values (new.sink, (new.payload ->> 0)::bigint, 'expired');
  elsif tg_op = 'INSERT' then
    insert into public.model_written values (new.sink, new.id, (new.payload ->> 0)::bigint, new.kind, new.key,
                                             new.dedupe_key, new.on_duplicate, new.created_at, new.expires_at);
  else
    insert into public.model_left values (old.sink, (old.payload ->> 0)::bigint, case
      when tg_op = 'UPDATE' then 'delayed'
      when current_setting('application_name') in ('relay messages', 'cancels') then 'cancelled'
      when pg_trigger_depth() > 1 then 'merged'
      else 'settled' end);
  end if;
  return null;
end
$$;
create trigger model_waiting after insert or delete on relay.outbox for each row
  execute function public.model_waiting();
create trigger model_delayed after update on relay.outbox for each row
  when (new.run_at < 'infinity' and pg_catalog.current_setting('application_name') in ('relay messages', 'cancels'))
  execute function public.model_waiting();
create trigger model_waiting after insert on relay.claims for each row execute function public.model_waiting();
create trigger model_waiting after insert or update on relay.holds for each row execute function public.model_waiting();
create trigger model_waiting after insert on relay.dead for each row when (new.expired)
  execute function public.model_waiting();
"""
LEFT = "select how, sink, number from public.model_left"
COALESCING = """
select sink, number, on_duplicate <> 'keep' and number = max(number) over (partition by sink, dedupe_key)
  from public.model_written where on_duplicate <> 'drop'
"""
EXPIRED_AT_COMMIT = """
select w.sink, w.number from public.model_written w where w.expires_at < pg_xact_commit_timestamp(w.xact::xid)
"""
EXPIRED_EARLY = """
select l.sink, l.number from public.model_left l
 where l.how = 'expired'
   and not exists (select from public.model_written w where w.number = l.number and w.expires_at <= l.at)
"""
UNSEEN = """
select w.sink, w.number from public.model_written w
 where w.on_duplicate = 'keep' and w.sink <> 'unrouted'
   and not exists (select from public.model_written o join public.model_claims c on o.id = any(c.ids)
                    where o.sink = w.sink and o.dedupe_key = w.dedupe_key and c.at > w.created_at)
   and not exists (select from public.model_written o join public.model_left l using (sink, number)
                    where o.sink = w.sink and o.dedupe_key = w.dedupe_key and l.how = 'cancelled')
"""
SENT_ON_HOLD = """
select w.sink, w.number
  from (select sink, kind, key, min(until) as until, min(pg_xact_commit_timestamp(xact::xid)) as since
          from public.model_holds group by id, sink, kind, key) h
  join public.model_written w
    on coalesce(h.sink, w.sink) = w.sink and coalesce(h.kind, w.kind) = w.kind and (h.key is null or h.key = w.key)
  join public.model_left l on l.sink = w.sink and l.number = w.number
 where w.created_at > h.since and l.at between w.created_at and h.until and l.how = 'settled'
"""
QUERIES = {
    "expired at commit": EXPIRED_AT_COMMIT,
    "expired early": EXPIRED_EARLY,
    "unseen": UNSEEN,
    "sent on hold": SENT_ON_HOLD,
    "requeued": "select sink, number from public.model_written group by sink, number having count(*) > 1",
}
WRITE = """
select relay.enqueue(%(kind)s, %(payload)s, key => %(key)s, dedupe_key => %(dedupe_key)s, on_duplicate => %(rule)s,
                     run_at => clock_timestamp() + make_interval(secs => %(delay)s),
                     expires_at => clock_timestamp() + make_interval(secs => %(lifetime)s),
                     max_wait => make_interval(secs => %(max_wait)s))
"""
SHARE = 0.5
"""Part of a writer's messages that `Changer` writes."""
RULES = ("keep", "replace", "debounce")
Fields = dict[str, object]


@dataclass
class Changer:
    """What one writer does besides, in its transactions. Its dedupe keys are its own."""

    chance: random.Random
    cancellable: list[str] = field(default_factory=list)
    written: list[Fields] = field(default_factory=list)
    """With on_duplicate, in this transaction."""
    again: list[Fields] = field(default_factory=list)
    """Those of earlier transactions, which a relay may be sending just now."""

    def write(self, conn: psycopg.Connection, number: int, kind: str, key: str | None) -> None:
        fields = self.again.pop() if self.again else self._new(number, kind)
        if fields["rule"] and self.chance.random() < 0.6:
            self.written.append(fields)
        conn.execute(WRITE, {**fields, "key": key, "payload": json.dumps([number, key or ""])})

    def _new(self, number: int, kind: str) -> Fields:
        chance = self.chance
        fields: Fields = {"kind": kind, **dict.fromkeys(("dedupe_key", "rule", "delay", "lifetime", "max_wait"))}
        rule = chance.choice(["expire", "cancel", *RULES])
        if rule == "expire":
            fields["lifetime"] = chance.uniform(-0.5, 1.5)
        elif rule == "cancel":
            self.cancellable.append(f"cancel-{number}")
            fields |= {"dedupe_key": self.cancellable[-1], "delay": chance.choice((None, None, 1.0))}
        else:
            fields |= {"dedupe_key": f"same-{number}", "rule": rule}
            fields |= {"delay": 0.5, "max_wait": 1.5} if rule == "debounce" else {}
        return fields

    def change(self, conn: psycopg.Connection) -> None:
        """A transaction begins: cancel or reschedule messages of earlier ones."""
        self.again, self.written = self.again + self.written, []
        conn.execute("set local application_name = 'cancels'")
        while self.cancellable:
            call = "cancel(%s)" if self.chance.random() < 0.7 else "reschedule(%s, now() + interval '1 second')"
            conn.execute(f"select relay.{call}".encode(), [self.cancellable.pop()])
        conn.execute("set local application_name = 'writes'")


Numbers = defaultdict[str, set[int]]
"""Of messages, by sink."""


@dataclass
class Changed:
    """What became of messages, other than a delivery."""

    left: defaultdict[str, Numbers] = field(default_factory=lambda: defaultdict(lambda: defaultdict(set)))
    """By how."""

    def excused(self, sink: str) -> set[int]:
        """Those that need not arrive."""
        return {number for how in ("cancelled", "expired", "coalescing") for number in self.left[how][sink]}

    def unordered(self, sink: str) -> set[int]:
        """Those that left the order of their key."""
        return self.left["delayed"][sink] | self.left["expired"][sink]

    def wrong(
        self, sink: str, arrived: Collection[int], died: set[int], *, fenced: bool
    ) -> Iterator[tuple[str, set[int]]]:
        """Invariants, each with the messages that break it.

        Args:
            fenced: the sink has a fence. Others can have taken an attempt that the relay saw fail.
        """
        of = {how: numbers[sink] for how, numbers in self.left.items()}.get
        # A requeue drops an expiry that has passed.
        requeued = of("expired", set()) & of("requeued", set())
        yield "cancelled and sent", of("cancelled", set()).intersection(arrived if fenced else ())
        late = of("expired at commit", set()) | (of("expired", set()) if fenced else set())
        yield "expiry", (late - requeued).intersection(arrived) | of("expired early", set())
        yield "held and sent", of("sent on hold", set()) - died
        yield "lost", of("unseen", set())


def install(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(INSTALL)


def read(url: str) -> Changed:
    changed = Changed()
    left = changed.left
    with psycopg.connect(url) as conn:
        for how, sink, number in conn.execute(LEFT):
            left[how][sink].add(number)
        for sink, number, must_arrive in conn.execute(COALESCING):
            if not must_arrive:
                left["coalescing"][sink].add(number)
        for how, query in QUERIES.items():
            for sink, number in conn.execute(query.encode()):
                left[how][sink].add(number)
    return changed
