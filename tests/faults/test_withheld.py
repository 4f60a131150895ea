"""A claim of which only a part is sent, and whose settle never happens: the broker's fence must not vouch for the rest.

A relay withholds the messages of an unavailable destination. The same could happen to those behind them in their key,
and to those that wait for a hand-over.
"""

from __future__ import annotations

from uuid import uuid4

import pytest
import redis

from relay.claims.claim import Claim
from relay.claims.outcomes import merge_outcomes
from sinks.base import Retry
from sinks.testing import message
from tests.harness.redis_sinks import payloads
from tests.harness.served import Served


@pytest.mark.parametrize("order", ["none", "key"])
def test_messages_of_an_unavailable_destination_are_sent_later(
    relay_database_url: str, redis_url: str, redis_client: redis.Redis, order: str
) -> None:
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "stream": "{kind}", "order": order, "shards": 1}}
    redis_client.set("broken", "no stream")
    with Served(relay_database_url, sinks) as here:
        here.write("broken", "a", 1)
        here.round()
        ids = [here.write("broken", "b", 2), here.write("fine", "b", 3), here.write("fine", "c", 4)]
        here.send_and_lose_the_claim()
    assert b"4" in payloads(redis_client, "fine")
    redis_client.delete("broken")
    with Served(relay_database_url, sinks) as here:
        here.work(ids)
    assert payloads(redis_client, "broken").count(b"2") == 1
    assert sorted(payloads(redis_client, "fine")) == [b"3", b"4"]


def test_a_withheld_message_is_not_given_up_before_the_broker_was_asked() -> None:
    claim = Claim(uuid4(), "main", [], [message(1)], 0, unsent={1: "no attempts are left"})
    waits = Retry("hand-over", counted=False)
    assert merge_outcomes(claim, [], {0: waits}) == [waits]
