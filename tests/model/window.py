"""Worlds with a window: slow consumers of the job queues, which see how deep these get.

A queue is deepest just before a consumer takes from it, and one script does both, so no peak is missed. A batch whose
claim ended without an answer may arrive at any time: its messages do not count.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import psycopg
import redis

from tests.model.sinks import Destination, RedisDestination
from tests.model.stage import Stage

DEPTH = 40
KEYS: dict[str, dict[str, Any]] = {
    "jobs": {"window": {"depth": DEPTH, "open_after": "1h"}},
    "jobs_keys": {"window": {"depth": DEPTH, "open_after": "1h"}, "rate": "300/s", "slow_start": "3s"},
}
"""Of the sinks that get a window."""
JOBS, EVERY_S = 2, 0.1
"""What a consumer takes until all is healed: less than the writers write."""
TAKE = """
local too_many = redis.call('llen', KEYS[1]) > tonumber(ARGV[1]) and redis.call('lrange', KEYS[1], 0, -1) or {}
for _ = 1, tonumber(ARGV[2]) do redis.call('rpoplpush', KEYS[1], KEYS[2]) end
return too_many
"""
INSTALL = """
create table public.model_unanswered (sink text, number bigint);
create function public.model_unanswered() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp as $$
begin
  insert into public.model_unanswered values (new.sink, (new.payload ->> 0)::bigint);
  return null;
end
$$;
create trigger model_unanswered after update on relay.outbox for each row when (new.prior_tokens is not null)
  execute function public.model_unanswered();
"""


@dataclass
class Consumers:
    """Of one world."""

    url: str
    sinks: Sequence[RedisDestination]
    too_deep: list[tuple[str, list[int]]] = field(default_factory=list)
    """Each time that a queue was deeper than its window: the sink, and the numbers of its messages."""
    hurry: threading.Event = field(default_factory=threading.Event)

    def take(self, client: redis.Redis) -> None:
        for sink in self.sinks:
            jobs = DEPTH if self.hurry.is_set() else JOBS
            # The server may be down, and the key spoilt.
            with suppress(redis.RedisError):
                found: Any = client.eval(TAKE, 2, sink.key, sink.consumed, DEPTH, jobs)
                if found:
                    self.too_deep.append((sink.name, [json.loads(job)["args"][0] for job in found]))

    def wrong(self) -> Iterator[str]:
        """Where the window did not hold."""
        if not self.too_deep:
            return
        with psycopg.connect(self.url) as conn:
            excused = set(conn.execute("select sink, number from public.model_unanswered"))
        for sink, numbers in self.too_deep:
            if (depth := sum((sink, number) not in excused for number in numbers)) > DEPTH:
                yield f"{sink}: {depth} jobs waited, the window is {DEPTH}"


@contextmanager
def consuming(url: str, stage: Stage, sinks: Sequence[Destination], *, there: bool) -> Iterator[Consumers]:
    """Give the sinks their windows and consumers, if these are to be `there`."""
    consumers = Consumers(
        url, [one for one in sinks if there and one.name in KEYS and isinstance(one, RedisDestination)]
    )
    if not consumers.sinks:
        yield consumers
        return
    for sink in consumers.sinks:
        sink.add_keys(KEYS[sink.name])
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(INSTALL)
    stop, client = threading.Event(), stage.redis.server.client(timeout=2.0)

    def run() -> None:
        while not stop.wait(EVERY_S):
            consumers.take(client)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield consumers
    finally:
        stop.set()
        thread.join()
        client.close()
