"""`rate`, `burst` and slow start. Rates are so low, or buckets so full, that the time a test takes adds no token."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from relay.admin.status import read_status
from relay.rate_limits.limiter import Limiter
from sinks import memory
from sinks.base import Defer, SinkUnavailable
from tests.harness.maintenance import tidy
from tests.harness.outbox import Outbox
from tests.integration.rate_limits.limited import MakeLimited
from tests.servers.base import wait_until

HOUR = 3600


def slowed_to(outbox: Outbox) -> float | None:
    speed: float | None = outbox.sql("select slowed_to from relay.paces")[0][0]
    return speed


@pytest.mark.parametrize("order", ["none", "key"])
def test_relays_share_one_bucket(outbox: Outbox, limited: MakeLimited, order: str) -> None:
    sink = limited(type="memory", keep=False, rate="1/h", burst=10, batch_messages=3, order=order)
    outbox.insert(40, key="k")
    assert sink.send() == 10
    assert sink.waits() == "its rate is 1/h"
    sink.age("tokens_at", 4 * HOUR)
    assert sink.send() == 4
    sink.age("tokens_at", 1000 * HOUR)
    assert sink.send() == 10
    assert outbox.count("attempts > 0 or last_error is not null") == 0
    sink.age("tokens_at", 3 * HOUR)
    assert read_status(sink.database()).limits == {}, "nobody takes its tokens: it may have no rate any more"


@pytest.mark.parametrize("order", ["none", "key"])
def test_held_messages_need_neither_tokens_nor_a_claim_each(outbox: Outbox, limited: MakeLimited, order: str) -> None:
    sink = limited(type="memory", keep=False, rate="1/h", burst=1, order=order)
    outbox.sql("insert into relay.holds (kind, reason) values ('held', 'a test')")
    outbox.sql(
        "insert into relay.outbox (kind, key, payload) select 'held', n % 70, '1' from generate_series(1, 300) n"
    )
    outbox.insert(key="free")
    assert sink.send() == 1
    assert sum(engine.claimed for engine in sink.engines) <= 3
    assert outbox.count("run_at = 'infinity'") == 300
    outbox.sql("update relay.holds set until = now()")
    while tidy(sink.database()):
        pass
    assert outbox.count("run_at is null") + outbox.count("retry_at <= now()", table="stuck_keys") in (300, 70)


def test_no_token_is_taken_twice(limited: MakeLimited) -> None:
    sink = limited(type="memory", rate="1/h", burst=100)
    sink.limiter.allowance(1)
    limiters = [Limiter(sink.database(), sink.settings, sink.metrics) for _ in range(4)]
    with ThreadPoolExecutor(len(limiters)) as threads:
        assert sum(threads.map(lambda limiter: sum(limiter.take(3) for _ in range(30)), limiters)) == 33


def test_an_outage_starts_slowly_and_throttling_halves(outbox: Outbox, limited: MakeLimited) -> None:
    sink = limited(type="memory", keep=False, rate="1000/s", slow_start="10s")

    def down(_: object) -> None:
        raise SinkUnavailable("down", unknown=False)

    outbox.insert(4)
    try:
        memory.intercept("main", lambda message: Defer("slow down") if message.id > 2 else None)
        assert sink.engines[0].run_once() == 0.0
        memory.intercept("main", None)
        wait_until(lambda: sink.engines[0].run_once() == 0.0)
        assert slowed_to(outbox) == pytest.approx(500, abs=1)
        outbox.insert(1)
        memory.intercept("main", down)
        wait_until(lambda: sink.engines[1].run_once() == 0.0)
    finally:
        memory.forget("main")
    wait_until(lambda: sink.engines[1].run_once() == 0.0)
    assert slowed_to(outbox) == pytest.approx(101)
    # Each second's worth of messages adds a tenth of the rate; idle time adds nothing.
    batches = []
    while slowed_to(outbox) is not None:
        sink.age("tokens_at", HOUR)
        batches.append(sink.limiter.allowance(5000).messages)
        assert sink.limiter.take(batches[-1])
    assert batches == pytest.approx(list(range(100, 1001, 100))[: len(batches)], abs=3)
    assert len(batches) >= 9


def test_workers_that_are_throttled_together_halve_once(outbox: Outbox, limited: MakeLimited) -> None:
    sink = limited(type="memory", rate="1000/s")
    sink.limiter.allowance(1)
    speeds = []
    for seconds in (0, -HOUR, 2 * HOUR, 2, 2, 2):
        sink.age("slowed_at", seconds)
        sink.limiter.failed(throttled=True)
        sink.limiter.allowance(1)
        speeds.append(slowed_to(outbox))
    assert speeds == [500, 500, 250, 125, 100, 100]


def test_a_sink_without_limits_has_no_row(outbox: Outbox, limited: MakeLimited) -> None:
    sink = limited(type="memory", keep=False)
    outbox.insert(5)
    assert sink.send() == 5
    assert outbox.count(table="paces") == 0
