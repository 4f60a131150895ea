"""Priorities and tenants get their shares of a rate, however many relays compete for it. Tokens are added by SQL."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import pytest

from relay.process.worker import Worker
from relay.runtime.shutdown import Shutdown
from sinks import memory

FAIR = {"fair_by": "{header.tenant}"}
WRITE = """
insert into relay.outbox (kind, key, priority, headers, payload)
select {kind}, {key}, {priority}, jsonb_build_object('tenant', {kind}), '1' from generate_series(1, {messages}) n
"""
IN_TURN = "(array['urgent', 'high', 'normal', 'low'])[n % 4 + 1]"
LONG = pytest.mark.long
fleets = pytest.mark.parametrize(
    ("order", "relays"),
    [("key", 3), *(pytest.param(*one, marks=LONG) for one in [("key", 1), ("key", 2), ("key", 6), ("none", 3)])],
)


class Fleet:
    """Relays that all reach for the same tokens at once."""

    def __init__(self, limited, relays, **keys):
        self.sink = limited(**{"type": "memory", "rate": "1/h", "burst": 1000, **keys})
        self.sink.engines = [self.sink.engine() for _ in range(relays)]
        self.sink.limiter.allowance(1)

    def write(self, messages, kind, key, priority="null"):
        """The arguments after the first are SQL, in which `n` is the message's number."""
        self.sink.outbox.sql(WRITE.format(messages=messages, kind=kind, key=key, priority=priority))

    def send(self, messages, tokens=(6, 7, 6, 9)):
        """Send this many messages, a few `tokens` at a time; the number of each kind. Checks the order of all keys."""
        start, steps = len(memory.delivered("main")), cycle(tokens)
        with ThreadPoolExecutor(len(self.sink.engines)) as threads:
            while (left := start + messages - len(memory.delivered("main"))) > 0:
                self.sink.outbox.sql("update relay.paces set tokens = %s", min(next(steps), left))
                assert 0.0 in list(threads.map(lambda engine: engine.run_once(), self.sink.engines))
        if self.sink.settings.ordered:
            self.check_order()
        return Counter(message.kind for message in memory.delivered("main")[start:])

    def check_order(self):
        last = {}
        for message in memory.delivered("main"):
            assert message.id > last.get(message.key, 0)
            last[message.key] = message.id
        waiting = self.sink.outbox.sql("select key, min(id) from relay.outbox group by key")
        assert [key for key, first in waiting if first < last.get(key, 0)] == []


@pytest.fixture
def fleet(limited):
    memory.forget("main")
    yield lambda relays, **keys: Fleet(limited, relays, **keys)
    memory.forget("main")


@fleets
@pytest.mark.parametrize("layout", ["in blocks", pytest.param("mixed", marks=LONG)])
def test_four_priorities_get_70_10_10_and_10_percent(fleet, order, relays, layout):
    sink = fleet(relays, order=order)
    if layout == "mixed":
        sink.write(20_000, IN_TURN, "n % 2000", IN_TURN)
    for priority in ("'normal'", "'low'", "'high'", "'urgent'") if layout == "in blocks" else ():
        sink.write(5000, priority, f"{priority} || n % 500", priority)
    assert sink.send(200) == pytest.approx({"urgent": 140, "high": 20, "normal": 20, "low": 20}, abs=3)


@fleets
@pytest.mark.parametrize("rounds", [2, pytest.param(12, marks=LONG)])
@pytest.mark.parametrize("key", ["'key ' || n % 150", pytest.param("n", marks=LONG)], ids=["one key", "many keys"])
def test_151_tenants_get_equal_parts_though_one_has_a_large_older_backlog(fleet, order, relays, rounds, key):
    sink = fleet(relays, order=order, **FAIR)
    sink.write(5000, "'large'", "'large ' || n % 500")
    sink.write(3000, "'tenant ' || n % 150", key)
    sent = sink.send(151 * rounds)
    assert len(sent) == 151
    assert rounds - 1 <= min(sent.values()) <= max(sent.values()) <= rounds + 1


@fleets
def test_low_gets_a_tenth_while_urgent_messages_take_the_earlier_ones_of_their_keys_along(fleet, order, relays):
    sink = fleet(relays, order=order)
    sink.write(2000, "'normal'", "n % 200")
    sink.write(200, "'urgent'", "n % 200", "'urgent'")
    sink.write(2000, "'low'", "'low ' || n", "'low'")
    assert sink.send(200)["low"] == pytest.approx(20, abs=2)


@pytest.mark.parametrize("keys", [{}, {"shards": 1}, FAIR], ids=str)
def test_an_urgent_message_does_not_wait_for_the_backlog_of_another_urgent_key(fleet, keys):
    sink = fleet(3, order="key", **keys)
    sink.write(3000, "'normal'", "'A'")
    sink.send(20, [20])
    sink.write(1, "'urgent of A'", "'A'", "'urgent'")
    sink.write(1, "'urgent of B'", "'B'", "'urgent'")
    assert sink.send(20, [20]) == {"normal": 19, "urgent of B": 1}


@LONG
def test_the_shares_hold_when_three_relays_wait_for_a_real_rate(fleet):
    sink = fleet(3, order="key", rate="120/s", burst=120, **FAIR)
    sink.write(5000, "'large'", "'large ' || n % 500", "'urgent'")
    sink.write(3000, "'tenant ' || n % 150", "n % 150", "'urgent'")
    for priority in ("'high'", "'normal'", "'low'"):
        sink.write(2000, priority, f"{priority} || n % 500", priority)

    def work(engine):
        worker = Worker(engine, Shutdown())
        while len(memory.delivered("main")) < 1800:
            worker.round()

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(work, sink.sink.engines))
    sink.check_order()
    sent = Counter(message.kind for message in memory.delivered("main"))
    total, lower = sent.total(), [sent.pop(priority) for priority in ("high", "normal", "low")]
    print("sent:", total, "lower priorities:", lower, "tenants:", min(sent.values()), "to", max(sent.values()))
    assert lower == pytest.approx([total / 10] * 3, rel=0.2)
    assert list(sent.values()) == pytest.approx([0.7 * total / 151] * 151, rel=0.2)


@pytest.mark.parametrize("order", ["key", "none"])
def test_a_claim_whose_turn_another_relay_has_had_is_given_back(fleet, order):
    sink = fleet(1, order=order, **FAIR)
    sink.write(100, "'tenant ' || n % 10", "n")
    late = sink.sink.queue()
    claim = late.claim(2)
    sink.send(2)
    sink.sink.outbox.sql("update relay.paces set tokens = 100")
    assert not sink.sink.limiter.take(2, claim.shares)
    late.release(claim, unknown=False, reason=None)
    assert sink.sink.limiter.take(2, late.claim(2).shares)


@pytest.mark.parametrize("order", ["key", "none"])
@pytest.mark.parametrize("rival", ["relay", "cancel"])
def test_a_relay_that_loses_its_choices_sends_the_oldest_only_if_nobody_has_had_a_turn(fleet, order, rival):
    sink = fleet(1, order=order, **FAIR)
    sink.write(100, "'large'", "'large ' || n")
    sink.write(100, "'tenant ' || n % 10", "n")
    late = sink.sink.queue()
    choose = late._chooser.choose

    def choose_too_slowly(*arguments, **keywords):
        choice = choose(*arguments, **keywords)
        if rival == "relay":
            sink.send(2)
        else:
            sink.sink.outbox.sql("delete from relay.outbox where id = any(%s)", [one.id for one in choice.messages])
        return choice

    late._chooser.choose = choose_too_slowly
    claim = late.claim(2)
    assert [message.kind for message in claim.messages] == ["large", "large"]
    sink.sink.outbox.sql("update relay.paces set tokens = 100")
    assert sink.sink.limiter.take(2, claim.shares) == (rival == "cancel")
