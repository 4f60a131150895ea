"""Worlds with priorities and tenants.

Floods make a backlog in which messages overtake each other, and all other invariants must still hold. A fault can delay
any one message, so who goes first is judged by a last flood, after the world is healed.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence

from tests.model.world import World

FLOOD = 150
RACE = 400
"""The messages of the last flood, for each sink. All workers together claim less than a third of them at once."""
WRITE = """
insert into relay.outbox (kind, key, payload, priority, headers)
select %s, m.key, json_build_array(m.number, m.key), m.priority, m.headers::jsonb
  from unnest(%s::bigint[], %s::text[], %s::text[], %s::text[]) as m (number, key, priority, headers)
"""
INSTALL = """
create table public.model_claimed (at bigint generated always as identity, sink text, id bigint);
create function public.model_claimed() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
  insert into public.model_claimed (sink, id) select new.sink, unnest(new.ids);
  return null;
end
$$;
create trigger model_claimed after insert on relay.claims for each row execute function public.model_claimed();
"""
AHEAD = """
with places as (
  select a.key, rank() over (order by min(c.at)) - 1 as ahead
    from public.model_claimed c join public.model_audit a on a.id = c.id and a.what = 'live'
   where c.sink = %s group by c.id, a.key
)
select key, ahead from places where key in ('urgent', 'normal', 'low', 'small')
"""
Message = tuple[str, str | None, str | None]
"""Key, priority and headers."""


def flood(world: World, chance: random.Random) -> None:
    """Write a backlog for one sink, in which each key has several priorities and tenants."""
    messages = [(f"flood-{chance.randrange(12)}", *world.writers.turn(chance)) for _ in range(FLOOD)]
    _write(world, chance.choice(world.plan.sinks), messages)


def race(world: World) -> None:
    """Write a flood of one tenant for each sink, and behind it the messages that must not wait for its end."""
    world.sql(INSTALL)
    big, small = (json.dumps({"tenant": name}) for name in ("big", "small"))
    for sink in world.plan.sinks:
        messages: list[Message] = [(f"flood-{number % 40}", "high", big) for number in range(RACE)]
        messages += [("urgent", "urgent", big), ("normal", None, big), ("low", "low", big)]
        _write(world, sink, messages + [("small", "high", small)] * world.plan.is_fair(sink))


def wrong(world: World) -> Iterator[str]:
    """The messages behind the last flood that waited for most of it."""
    for sink in (one.entry.name for one in world.sinks):
        found = world.sql(AHEAD, sink)
        if len(found) < 3:
            yield f"{sink}: the claims show only {found}"
        yield from (f"{sink}: {ahead} went before the {key} message" for key, ahead in found if ahead > 0.8 * RACE)


def _write(world: World, sink: str, messages: Sequence[Message]) -> None:
    numbers = [world.writers.number() for _ in messages]
    world.sql(WRITE, f"to.{sink}", numbers, *map(list, zip(*messages, strict=True)))
