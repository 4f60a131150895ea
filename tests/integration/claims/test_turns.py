"""Priority and fairness: which messages leave a backlog first, and what that costs."""

from collections import Counter
from contextlib import ExitStack, closing
from itertools import chain
from statistics import median

import pytest

from relay.claims import groups, ordinary_rows, scan_floor, start_hint, watermarks
from relay.claims.time_share import TimeShare
from relay.database.connection import Database
from relay.process.worker import new_queue
from sinks.base import DELIVERED
from tests.harness.ordered import ordered_sink
from tests.integration.claims.test_old_snapshot import held_snapshot, read_buffers
from tests.servers.base import wait_until

FAIR = {"fair_by": "{header.tenant}"}
WRITE = """
insert into relay.outbox (kind, key, priority, headers, payload)
select {kind}, {key}, %s, jsonb_build_object('tenant', {tenant}), to_json(repeat('x', %s)) from generate_series(1, %s) n
"""
both_orders = pytest.mark.parametrize("order", ["none", "key"])


class Backlog:
    """A sink and a worker. By default, a message's kind is also its tenant, and the start of its key."""

    def __init__(self, url, stack, **keys):
        self.sink, self._stack = ordered_sink(url, **{"order": "none", **keys}), stack
        self.queue = self.worker()

    def worker(self):
        return self._stack.enter_context(closing(new_queue(Database(self.sink.url), self.sink.settings, "a worker")))

    def write(self, kind, messages=1, priority=None, *, tenants=None, key=None, size=1):
        kind = f"'{kind}' || n %% {tenants}" if tenants else f"'{kind}'"
        text = WRITE.format(kind=kind, tenant=kind, key=f"'{key}'" if key else f"{kind} || ':' || n %% 1000")
        self.sink.sql(text, priority, size, messages)

    def batch(self, limit, queue=None):
        """Deliver one batch; the kinds of its messages."""
        queue = queue or self.queue
        claim = queue.claim(limit)
        if claim is None:
            return []
        queue.settle(claim, queue.decide(claim, self.sink.send(queue, claim)))
        return [message.kind for message in claim.messages]

    def batches(self, count, limit):
        return Counter(chain.from_iterable(self.batch(limit) for _ in range(count)))


@pytest.fixture
def backlog(relay_database_url):
    with ExitStack() as stack:
        yield lambda **keys: Backlog(relay_database_url, stack, **keys)


@pytest.fixture
def unhurried(monkeypatch):
    """Searches are never put off, however slow the machine is."""
    monkeypatch.setattr(TimeShare, "spend", lambda self, started: None)


@both_orders
@pytest.mark.parametrize("flood", [3000, pytest.param(500_000, marks=[pytest.mark.long, pytest.mark.timeout(600)])])
def test_behind_a_flood_another_tenant_and_an_urgent_message_leave_within_two_batches(backlog, unhurried, order, flood):
    sink = backlog(order=order, **FAIR, **({"shards": 64} if order == "key" else {}))
    assert sink.batch(100) == []
    sink.write("big", flood)
    sink.write("small")
    assert sink.batches(2, 100)["small"] == 1
    sink.sink.insert("own key", kind="urgent", priority="urgent", headers='{"tenant": "big"}')
    assert sink.batches(2, 100)["urgent"] == 1


@both_orders
def test_an_urgent_message_needs_no_configuration(backlog, unhurried, order):
    sink = backlog(order=order)
    sink.write("ordinary", 1000)
    assert sink.batches(2, 20) == {"ordinary": 40}
    sink.write("urgent", 1, "urgent")
    assert sink.batches(2, 20)["urgent"] == 1


@both_orders
@pytest.mark.parametrize("flood", [3000, pytest.param(200_000, marks=pytest.mark.long)])
def test_an_ordinary_message_overtakes_a_replay(backlog, monkeypatch, unhurried, order, flood):
    monkeypatch.setattr(ordinary_rows, "WINDOW", flood // 10)
    sink = backlog(order=order)
    sink.write("replayed", flood, "low")
    assert sink.batches(2, 10) == {"replayed": 20}
    sink.write("live")
    assert sink.batches(2, 10)["live"] == 1


@pytest.mark.parametrize(("limit", "count"), [(1, 60), (50, 6)])
def test_each_lower_priority_gets_a_tenth(backlog, limit, count):
    sink = backlog()
    for priority in ("low", "normal", "high", "urgent"):
        sink.write(priority, 300, priority)
    tenth = limit * count // 10
    assert sink.batches(count, limit) == {"urgent": 7 * tenth, "high": tenth, "normal": tenth, "low": tenth}


def test_groups_of_one_message_leave_a_lower_priority_a_tenth(backlog, unhurried):
    sink = backlog(**FAIR)
    sink.write("low", 1000, "low")
    sink.write("tenant", 3000, tenants=3000)
    sent = sink.batches(10, 200)
    assert sent.total() >= 1900
    assert 190 <= sent["low"] <= 300


def test_large_messages_of_a_lower_priority_get_a_tenth(backlog):
    sink = backlog(batch_bytes=50_000)
    sink.write("low", 100, "low", size=10_000)
    sink.write("urgent", 1000, "urgent")
    sent = sink.batches(8, 100)
    assert sent["low"] == pytest.approx(sent.total() / 10, abs=1)
    assert sent["urgent"] >= 250


def test_a_limit_on_bytes_starves_nobody(backlog):
    sink = backlog(batch_bytes=5000, **FAIR)
    sink.write("tenant", 300, "high", tenants=3, size=1000)
    sink.write("low", 20, "low", size=1000)
    sent = sink.batches(20, 10)
    assert 4 <= sent["low"] <= 20
    assert min(sent[f"tenant{n}"] for n in range(3)) >= 12


@both_orders
@pytest.mark.parametrize("priority", ["urgent", "low"])
def test_a_message_that_needs_a_claim_of_its_own_gets_one(backlog, unhurried, order, priority):
    sink = backlog(order=order, batch_bytes=5000, **({"shards": 1} if order == "key" else {}))
    sink.write("ordinary", 500)
    sink.write("high", 500, "high")
    sink.write("large", 1, priority, size=6000)
    assert sink.batches(4, 20)["large"] == 1


@pytest.mark.parametrize("limit", [1, 7, 60])
def test_tenants_take_turns_whatever_their_backlogs(backlog, limit):
    sink = backlog(**FAIR)
    for tenant, messages in (("a", 2000), ("b", 200), ("c", 100)):
        sink.write(tenant, messages)
    sent = sink.batches(63 // limit, limit)
    assert sent.total() == 63 // limit * limit
    assert max(sent.values()) - min(sent[tenant] for tenant in "abc") <= 2


def test_more_tenants_than_a_worker_remembers(backlog, monkeypatch, unhurried):
    monkeypatch.setattr(groups, "MOST_KNOWN", 150)
    sink = backlog(**FAIR)
    sink.write("big", 3000)
    sink.write("small", 1200, tenants=400)
    sent = sink.batches(25, 100)
    assert sent.total() - sent["big"] == 1200


@both_orders
def test_the_backlog_is_one_group_when_fair_by_is_set_and_keeps_its_groups_after(backlog, unhurried, order):
    backlog(order=order).write("before", 500)
    sink = backlog(order=order, **FAIR)
    sink.write("a", 500)
    assert sink.batches(2, 40) == {"before": 40, "a": 40}
    sink = backlog(order=order)
    sink.write("after", 1, "high")
    assert set(sink.batches(2, 40)) == {"before", "a", "after"}


def test_in_an_ordered_sink_a_message_takes_the_earlier_ones_of_its_key_along(backlog, unhurried):
    sink = backlog(order="key", shards=1, **FAIR)
    sink.write("big", 500)
    sink.write("first", 1, "low", key="k")
    sink.write("big", 1, key="k")
    sink.write("third", 1, "urgent", key="k")
    sink.write("later", 1, "low", key="k")
    sink.batches(2, 8)
    assert [message.kind for message in sink.sink.log if message.key == "k"][:3] == ["first", "big", "third"]
    sink.sink.drain(sink.queue)
    assert len(sink.sink.log) == 504


def test_workers_and_a_writers_lock_stop_no_choice(backlog):
    sink = backlog()
    sink.write("ordinary", 50)
    sink.write("urgent", 3, "urgent")
    with sink.sink.transaction() as writer:
        writer.execute("select from relay.outbox where id = 51 for update")
        assert [sink.worker().claim(1).ids for _ in range(3)] == [[52], [53], [1]]
    assert sink.batch(1) == ["urgent"]


@pytest.mark.parametrize("keys", [{}, FAIR], ids=["plain", "fair"])
def test_messages_below_every_hint_are_found_while_the_backlog_lasts(backlog, keys):
    sink, sent = backlog(**keys), Counter()
    columns = {"headers": '{"tenant": "normal"}'}
    sink.sink.insert(None, kind="back", run_at="2999-01-01", **columns)
    with sink.sink.transaction() as slow:
        sink.sink.insert(None, kind="late", on=slow, **columns)
        sink.write("normal", 200)
        sink.write("high", 200, "high")
        sink.batches(3, 20)
    sink.sink.sql("update relay.outbox set run_at = null, due_at = now() where kind = 'back'")

    def keep_busy():
        sink.write("normal", 2)
        sink.write("high", 18, "high")
        sent.update(sink.batch(20))
        return sent["back"] and sent["late"]

    wait_until(keep_busy)


def test_a_sink_without_a_backlog_runs_no_further_statement(backlog):
    sink = backlog()
    scans = "select pg_stat_get_numscans('relay.outbox_turns'::regclass)"
    counts = []
    for _ in range(3):
        sink.write("ordinary", 5)
        assert len(sink.batch(100)) == 5
        sink.queue.database.query("select pg_stat_force_next_flush()")
        counts += sink.queue.database.query(scans)
    assert len(set(counts)) == 1


@both_orders
@pytest.mark.parametrize("keys", [{}, FAIR], ids=["priorities", "tenants"])
@pytest.mark.parametrize("rounds", [6, pytest.param(100, marks=[pytest.mark.long, pytest.mark.timeout(1200)])])
def test_buffers_a_delivery_stay_flat_beside_a_held_snapshot(backlog, monkeypatch, unhurried, order, keys, rounds):
    """Each round delivers 1,000 messages in large claims, and measures claims of one. No timer hides a search."""
    for module in (watermarks, scan_floor):
        monkeypatch.setattr(module, "ADVANCE_INTERVAL_S", 0.0)
    monkeypatch.setattr(watermarks, "SCAN_INTERVAL_S", 0.0)
    monkeypatch.setattr(watermarks, "SHARE", 1e9)
    monkeypatch.setattr(scan_floor, "PAUSE_S", 1e9)
    monkeypatch.setattr(start_hint, "FULL_SCAN_SHARE", 1.0)
    sink, buffers = backlog(order=order, **keys), []

    def write(messages):
        sink.write("tenant", messages, tenants=3)
        sink.write("high", messages, "high")

    def deliver(limit):
        while claim := sink.queue.claim(limit):
            sink.queue.settle(claim, sink.queue.decide(claim, [DELIVERED] * len(claim.messages)))

    with held_snapshot(sink.sink.url):
        for _ in range(rounds):
            write(500)
            deliver(500)
            write(10)
            before = read_buffers(sink.queue.database)
            deliver(1)
            buffers.append((read_buffers(sink.queue.database) - before) / 20)
    print("buffers a delivery:", [round(one) for one in buffers])
    third = rounds // 3
    # Medians, because the count of a round includes what autovacuum reads meanwhile.
    assert median(buffers[-third:]) <= 1.5 * median(buffers[:third])
