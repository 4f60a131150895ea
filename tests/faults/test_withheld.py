"""A claim of which only a part is sent, and whose settle never happens: the broker's fence must not vouch for the rest.

A relay withholds the messages of an unavailable destination. The same could happen to those behind them in their key,
and to those that wait for a hand-over.
"""

from __future__ import annotations

import pytest
import redis

from relay.claims.claim import LostClaim
from relay.claims.queue import Queue
from tests.harness.served import Served
from tests.redis_sinks import payloads


def write(here: Served, kind: str, key: str, payload: int) -> int:
    text = "insert into relay.outbox (kind, key, payload) values (%s, %s, to_json(%s)) returning id"
    return int(here.sql(text, kind, key, payload)[0][0])


def send_and_lose_the_claim(here: Served) -> None:
    def too_late(*_: object) -> None:
        here.sql("update relay.claims set locked_until = now() - interval '1 second'")
        assert here.store.reap()
        raise LostClaim

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Queue, "settle", too_late)
        here.round()


@pytest.mark.parametrize("order", ["none", "key"])
def test_messages_of_an_unavailable_destination_are_sent_later(
    relay_database_url: str, redis_url: str, redis_client: redis.Redis, order: str
) -> None:
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "stream": "{kind}", "order": order, "shards": 1}}
    redis_client.set("broken", "no stream")
    with Served(relay_database_url, sinks) as here:
        write(here, "broken", "a", 1)
        here.round()
        ids = [write(here, "broken", "b", 2), write(here, "fine", "b", 3), write(here, "fine", "c", 4)]
        send_and_lose_the_claim(here)
    assert b"4" in payloads(redis_client, "fine")
    redis_client.delete("broken")
    with Served(relay_database_url, sinks) as here:
        here.work(ids)
    assert payloads(redis_client, "broken").count(b"2") == 1
    assert sorted(payloads(redis_client, "fine")) == [b"3", b"4"]
