"""Progress, recovery and bounded harm of one worker on a real database.

The clock is driven: whenever the worker has to wait, the time is skipped, and counted as waited.
"""

import time

import pytest
from structlog.testing import capture_logs

from relay.claims.batch_size import SEND_S
from relay.claims.outages import circuit, destinations, parking, pools, refusals
from relay.claims.queue import SharedState
from relay.database.connection import Database
from relay.delivery.leases import Leases
from relay.doctor.backlog import read_backlog
from relay.maintenance.destinations import DestinationProbes
from relay.maintenance.next_due import NextDue
from relay.process.worker import new_engine, new_queue
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED, Defer, Reject, Retry
from tests.harness.clock import replace_clock
from tests.harness.maintenance import maintain
from tests.harness.ordered import ordered_sink
from tests.harness.refusing import Broker

STEP_S = 0.5
WRITE = """
insert into relay.outbox (kind, key, payload, priority)
select %s, coalesce(%s, 'secret-' || gen_random_uuid()), '{}', %s from generate_series(1, %s) returning id
"""
AGE = """
with d as (update relay.destinations set retry_at = retry_at - make_interval(secs => %(s)s)),
     k as (update relay.stuck_keys set retry_at = retry_at - make_interval(secs => %(s)s) where destination is null)
update relay.outbox set run_at = run_at - make_interval(secs => %(s)s) where run_at < 'infinity'
"""
ORDERS = pytest.mark.parametrize("order", ["none", "key"])
WAYS = {
    "sink": {"refusal": Defer("denied")},
    "destination": {"refusal": Defer("denied", "orders"), "names": lambda message: "orders"},
    "sink, stops": {"refusal": Defer("denied"), "then": "stops"},
    "sink, whole batch": {"refusal": Defer("denied"), "then": "raises"},
    "destination, not known before": {"refusal": Defer("denied", "orders")},
    "only destination": {"refusal": Defer("denied", "orders"), "names": lambda message: "orders", "sole": "orders"},
    "destination, stops": {"refusal": Defer("denied", "orders"), "names": lambda message: "orders", "then": "stops"},
}
"""The ways in which a broker refuses a message."""


class Relay:
    """One worker and the maintenance that it needs."""

    def __init__(self, url, monkeypatch, broker, order, **keys):
        self.sink = ordered_sink(url, order=order, **{"batch_messages": 500, "lease": "1d", **keys})
        self.broker, broker.ordered = broker, order == "key"
        self.shared = SharedState(self.sink.settings)
        self.database = Database(url)
        queue = new_queue(Database(url), self.sink.settings, "worker", self.shared)
        self.engine = new_engine(queue, broker, leases=Leases(), shutdown=Shutdown(), metrics=Metrics())
        self.probes = DestinationProbes(self.database, lambda: {"main": self.shared.destinations})
        self.waited = self.skipped = 0.0
        self.began = time.monotonic()
        replace_clock(monkeypatch, self.now)

    def now(self):
        return time.monotonic() + self.skipped

    def write(self, count, kind="good", key=None, priority=None):
        return {row[0] for row in self.sink.sql(WRITE, kind, key, priority, count)}

    def skip(self, seconds):
        self.skipped += seconds
        self.database.run(AGE, {"s": seconds})
        NextDue(self.database, self.probes).run()
        maintain(self.database)
        self.probes.run()

    def step(self):
        # The first result may be that of the last settle's claim. A worker that was told of a message asks again.
        if self.engine.run_once() != 0.0 and self.engine.run_once() != 0.0:
            self.waited += STEP_S
            self.skip(STEP_S)

    def deliver(self, ids, within_s):
        """Work until these messages are accepted, and fail if the worker waits for longer than so many seconds."""
        before = self.waited
        for _ in range(50_000):
            if ids <= {*self.broker.accepted}:
                return
            self.step()
            assert self.waited - before <= within_s, f"{len(ids - {*self.broker.accepted})} messages still wait"
        raise AssertionError("the worker is busy without end")

    def wait(self, seconds):
        """Work until the worker has waited for so many seconds."""
        until = self.waited + seconds
        while self.waited < until:
            self.step()

    def close(self):
        self.engine.close()
        self.database.close()


@pytest.fixture
def relay(relay_database_url, monkeypatch):
    made = []

    def make(broker, order="none", **keys):
        made.append(Relay(relay_database_url, monkeypatch, broker, order, **keys))
        return made[-1]

    yield make
    for one in made:
        one.close()


def check_progress(one, refused):
    """Good messages pass the refused ones, later ones wait for nothing, and the refused ones go when they can."""
    bad = one.write(refused, "bad")
    one.step()
    one.deliver(one.write(50), within_s=15)
    one.deliver(one.write(600), within_s=0)
    one.wait(1)
    assert one.shared.unavailable is None
    before = one.broker.tries.total()
    one.wait(20)
    assert one.broker.tries.total() - before <= 6 * (2 * circuit.PROBE_MESSAGES + 1), "the refused ones are only probed"
    assert destinations.REFUSED not in read_backlog(one.database, one.broker).destinations, (
        "the doctor would look for it"
    )
    one.deliver(one.write(5), within_s=0)
    one.broker.refusal = None
    one.deliver(bad, within_s=parking.MAX_PROBE_PAUSE_S + 2 * STEP_S)
    assert len(one.broker.accepted) == len({*one.broker.accepted})
    assert one.sink.count("dead") == 0


@ORDERS
@pytest.mark.parametrize(
    "way", [way if way in ("sink", "destination") else pytest.param(way, marks=pytest.mark.long) for way in WAYS]
)
def test_refused_messages_in_front_keep_back_no_others(relay, order, way):
    check_progress(relay(Broker(**WAYS[way]), order), 12)


@pytest.mark.long
@pytest.mark.timeout(900)
@ORDERS
@pytest.mark.parametrize("way", ["sink", "destination", "sink, stops"])
def test_ten_thousand_refused_messages_keep_back_no_others(relay, order, way):
    one = relay(Broker(**WAYS[way]), order)
    check_progress(one, 10_000)
    assert one.broker.tries.total() < 4 * 10_000


@pytest.mark.one_case
@ORDERS
@pytest.mark.parametrize("way", ["sink", "destination", "sink, stops", "destination, stops", "sink, whole batch"])
def test_messages_between_refused_ones_are_found(relay, order, way):
    one = relay(Broker(**WAYS[way]), order)
    one.write(30, "bad")
    good = one.write(120)
    one.write(30, "bad")
    # A random message is a good one two times in three.
    one.deliver(good, within_s=900)


@pytest.mark.long
@ORDERS
@pytest.mark.parametrize("way", ["sink, stops", "destination"])
def test_refused_messages_among_good_ones_cost_no_pauses(relay, order, way):
    one = relay(Broker(**WAYS[way]), order)
    for within_s in (15, 15, 0):
        good = set()
        for _ in range(10):
            one.write(1, "bad")
            good |= one.write(9)
        one.deliver(good, within_s)


@pytest.mark.parametrize("way", ["sink", pytest.param("destination", marks=pytest.mark.long)])
def test_a_search_keeps_the_order_of_a_key(relay, way):
    one = relay(Broker(**WAYS[way]), "key", shards=1)
    stuck = one.write(1, "bad", key="a") | one.write(30, key="a")
    good = one.write(30, key="b")
    stuck |= one.write(1, key="a")
    one.deliver(good, within_s=900)
    assert one.broker.accepted == sorted(good)
    one.broker.refusal = None
    one.deliver(stuck, within_s=parking.MAX_PROBE_PAUSE_S + 2 * STEP_S)
    assert one.broker.accepted == sorted(good) + sorted(stuck)


def test_a_message_that_is_set_aside_in_doubt_keeps_its_token(relay):
    one = relay(Broker(**WAYS["sink, whole batch"]), lease="1s", send_timeout="100ms")
    one.broker.fenced = True
    one.engine._shutdown.wait = lambda seconds: setattr(one, "skipped", one.skipped + 2)
    (bad,) = one.write(1, "bad")
    one.deliver(one.write(20), within_s=30)
    ((tokens,),) = one.sink.sql("select prior_tokens from relay.outbox where destination = %s", destinations.REFUSED)
    assert [batch.token for batch in one.broker.batches if batch.messages[0].id == bad][-1] in tokens


@pytest.mark.one_case
@ORDERS
def test_retries_that_are_always_due_keep_back_no_new_messages(relay, order):
    class Slow(Broker):
        def send(self, batch):
            one.skip(1.5)
            return super().send(batch)

    one = relay(Slow(Retry("HTTP 500", counted=False)), order, batch_messages=20)
    one.write(200, "bad")
    good = one.write(30)
    for _ in range(15):
        one.step()
    assert good <= {*one.broker.accepted}


@pytest.mark.one_case
@pytest.mark.parametrize("way", ["sink", "destination"])
@ORDERS
def test_an_outage_costs_only_probes_and_ends_within_a_probe_interval(relay, order, way):
    one = relay(Broker(**WAYS[way]), order, batch_messages=100)
    waiting = one.write(1000, "bad")
    with capture_logs() as events:
        one.wait(30)
    assert one.broker.tries.total() <= 100 + circuit.PROBE_MESSAGES * (len(one.broker.batches) - 1)
    assert len(one.broker.batches) <= 1 + 2 * 20
    assert len([event for event in events if event["code"] != "destination_waiting"]) == 1
    one.broker.refusal = None
    one.deliver(
        waiting, within_s=(circuit.MAX_PROBE_INTERVAL_S if way == "sink" else parking.MAX_PROBE_PAUSE_S) + STEP_S
    )


def test_an_outage_is_noticed_while_refusals_are_selective(relay):
    one = relay(Broker(**WAYS["sink"]))
    one.write(3, "bad")
    one.deliver(one.write(10), within_s=15)
    for _ in range(int(refusals.OUTAGE_S / 5) + 2):
        one.write(1, "bad")
        one.step()
        one.skip(5)
    assert one.shared.circuit.reason == "denied"


@pytest.mark.parametrize("outcome", [Reject("too large"), pytest.param(Retry("later", 3600), marks=pytest.mark.long)])
def test_a_probe_that_fails_for_its_own_reason_is_replaced_at_once(relay, outcome):
    one = relay(Broker(**WAYS["destination"]))
    ids = sorted(one.write(20, "bad"))
    one.step()
    one.broker.answer = lambda message: DELIVERED if message.id in ids[2:-2] else outcome
    one.deliver({*ids[2:-2]}, within_s=parking.FIRST_PROBE_PAUSE_S + STEP_S)


@pytest.mark.one_case
@pytest.mark.parametrize("way", ["only destination", "destination"])
def test_a_full_queue_with_a_slow_consumer_gets_few_messages_twice(relay, way):
    """On RabbitMQ, each refused message is a copy in the other queues of the exchange."""

    class Full(Broker):
        def answer(self, message):
            return DELIVERED if len(self.accepted) < 2 * one.waited else self.refusal

    one = relay(Full(**WAYS[way]), batch_messages=50)
    one.write(300)
    with capture_logs() as events:
        one.wait(16)
    assert len(one.broker.accepted) >= 25
    assert one.broker.tries.total() - len(one.broker.accepted) <= 50 + 6 * len(one.broker.accepted)
    assert one.sink.count(where=f"destination = '{destinations.REFUSED}'") == 0
    assert len(events) <= 2 * circuit.MAX_LOGS_PER_MINUTE + 2


def test_a_deferral_behind_a_failed_message_of_its_key_keeps_the_circuit_open(relay):
    class Down(Broker):
        def send(self, batch):
            return [Retry("HTTP 502", counted=False), *[Defer("HTTP 502")] * (len(batch.messages) - 1)]

    one = relay(Down(), "key")
    one.write(3, key="a")
    with capture_logs() as events:
        one.wait(6)
    assert [event["code"] for event in events] == ["sink_unavailable"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("order", "keys"),
    [("none", 400), *(pytest.param(order, 100_000, marks=pytest.mark.long) for order in ("none", "key"))],
)
def test_a_destination_for_each_key_costs_bounded_rows_and_log_lines(relay, monkeypatch, order, keys):
    if keys < 1000:
        monkeypatch.setattr(pools, "MAX_DESTINATIONS", 30)

    class PerKey(Broker):
        def answer(self, message):
            name = self.destination(message)
            return Defer(f"{name}: no stream", name) if self.refusal else DELIVERED

    one = relay(PerKey("missing", names=lambda message: f"orders.{message.key}"), order, batch_messages=1000)
    waiting = one.write(keys)
    with capture_logs() as events:
        one.wait(1)
        one.skip(11)
        one.wait(1)
        assert one.sink.count("destinations") == pools.MAX_DESTINATIONS + 1
        one.broker.refusal, before = None, len(one.broker.batches)
        one.deliver(waiting, within_s=parking.MAX_PROBE_PAUSE_S + 5 * STEP_S)
    assert len(one.broker.batches) - before <= keys / 500 + 50
    assert len(events) <= (destinations.MAX_LOGS_PER_MINUTE + 10) * (1 + (one.now() - one.began) // 60)
    assert {"destination_unavailable", "destination_waiting"} <= {event["code"] for event in events}
    assert "secret" not in str(events)


class Slow(Broker):
    """Takes a second for each 16 messages, on the driven clock."""

    relay = None
    checks = True

    def must_stop(self, batch):
        return self.checks and batch.stopping()

    def answer(self, message):
        self.relay.skipped += 1 / 16
        return DELIVERED


@ORDERS
@pytest.mark.parametrize("checks", [True, pytest.param(False, marks=pytest.mark.long)])
def test_an_urgent_message_waits_for_one_short_batch_of_a_slow_sink(relay, order, checks):
    one = Slow.relay = relay(Slow(), order, batch_messages=200)
    one.broker.checks = checks
    backlog = one.write(600)
    if not checks:
        one.step()  # It shows that the sink is slow.
    before = len(one.broker.accepted)
    with capture_logs() as events:
        one.step()
        (urgent,) = one.write(1, priority="urgent")
        one.deliver(backlog | {urgent}, within_s=0)
    assert one.broker.accepted.index(urgent) - before <= 3 * (16 * SEND_S + 1)
    assert (events, {*one.broker.tries.values()}) == ([], {1})
