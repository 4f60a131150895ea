"""Brokers that are down, slow or hanging: nobody's attempts are used up, and other sinks go on."""

from __future__ import annotations

from itertools import pairwise

import pytest

from tests.harness.outbox import SHORT_LEASE, Outbox
from tests.harness.scripted import Call
from tests.servers.base import wait_until


def circuits(outbox: Outbox) -> dict[str, str]:
    """What the one relay that runs says of its sinks."""
    ((said,),) = outbox.sql("select circuits from relay.relays")
    found: dict[str, str] = said
    return found


def oldest(outbox: Outbox, ids: list[int]) -> list[Call]:
    """The sends that began with the oldest message. A search leaves that one out."""
    return [call for call in outbox.broker.calls() if call.ids[0] == ids[0]]


@pytest.mark.parametrize("place", ["open", "batch"])
@pytest.mark.parametrize("unknown", [True, False])
@pytest.mark.one_case
def test_an_outage_uses_up_no_attempts_and_ends_by_itself(outbox: Outbox, place: str, unknown: bool) -> None:
    outbox.configure(batch_messages=400, max_attempts=1)
    down = {"do": "unavailable", "reason": "nobody is there", "unknown": unknown}
    outbox.broker.script(**{place: down})
    with outbox.relay() as relay:
        ids = outbox.insert(1000)
        wait_until(lambda: circuits(outbox) == {"main": "nobody is there"})
        if place == "batch":
            wait_until(lambda: len(oldest(outbox, ids)) >= 5, what="some probes")
        assert relay.healthy(), "a restart would not bring the broker back"
        wait_until(lambda: outbox.count("attempts = 0") == 1000)
        before = len(outbox.broker.calls())
        outbox.broker.script()
        outbox.wait_until_empty()
        wait_until(lambda: circuits(outbox) == {})
        said = [event["code"] for event in relay.events() if event["code"] in ("sink_unavailable", "sink_recovered")]
        assert said == ["sink_unavailable", "sink_recovered"]
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)
    asked = [call.at for call in oldest(outbox, ids)[:5]]
    gaps = [later - earlier for earlier, later in pairwise(asked)] if place == "batch" else []
    # After 0.25, 0.5, 1 and 2 s, with jitter down to the half. A busy machine makes them longer.
    assert all(gap > least for gap, least in zip(gaps, (0.12, 0.24, 0.49, 0.99), strict=bool(gaps))), asked
    after = [len(call.ids) for call in outbox.broker.calls()][before:]
    assert after[0] <= 10
    assert [size for size in after if size > 10][:3] == [20, 40, 80], "a probe, then a ramp"


def test_a_probe_is_small_and_alone(outbox: Outbox) -> None:
    outbox.configure(batch_messages=100, workers=3)
    outbox.broker.script(batch={"do": "unavailable"})
    with outbox.relay():
        ids = outbox.insert(500)
        wait_until(lambda: sum(call.ids == ids[:10] for call in outbox.broker.calls()) >= 4)
    calls = outbox.broker.calls()
    small = [call for call in calls if len(call.ids) <= 10]
    assert len(calls) - len(small) <= 3, "each worker may have claimed once before the circuit opened"
    # A probe takes the oldest free messages. Until the workers' first claims have ended, those can be any.
    probes = [call for call in small if call.ids == ids[:10]]
    assert len(small[small.index(probes[0]) :]) <= 2 * len(probes), "one search follows each"
    gaps = [later.at - earlier.at for earlier, later in pairwise(probes)]
    assert min(gaps) > 0.1, "one probe at a time"


def test_a_sink_that_hangs_costs_the_others_nothing(outbox: Outbox) -> None:
    routes = [{"kind": "*", "sink": "main"}, {"kind": "*", "sink": "other"}]
    outbox.configure({"main": {}, "other": {}}, routes=routes, lease=SHORT_LEASE)
    outbox.broker.script(hang="main")
    with outbox.relay() as relay:
        outbox.insert(1)
        wait_until(lambda: len(outbox.broker.calls()) == 2 and outbox.broker.deliveries())
        outbox.broker.forget()
        ids = outbox.insert(300)
        wait_until(lambda: outbox.count("sink = 'other'") == 0)
        ((until,),) = outbox.sql("select locked_until from relay.claims where sink = 'main'")
        wait_until(lambda: outbox.count("locked_until > %s", until, table="claims") == 1, what="a renewal")
        beyond = "%s < clock_timestamp() and sink = 'main' and locked_until > clock_timestamp()"
        wait_until(lambda: outbox.count(beyond, until, table="claims") == 1, what="its claim living beyond its lease")
        assert relay.metric("relay_lease_lost_total") == 0
        outbox.broker.script()
        outbox.wait_until_empty()
    assert len(outbox.broker.deliveries()) == 2 * len(ids) + 1


def test_a_revoked_claim_is_lost_without_a_second_sending(outbox: Outbox) -> None:
    outbox.configure(lease="1s", send_timeout="500ms")
    outbox.broker.script(batch="revoked")
    with outbox.relay() as relay:
        ids = outbox.insert(5)
        wait_until(lambda: relay.metric("relay_lease_lost_total") >= 1)
        outbox.broker.script()
        outbox.wait_until_empty()
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)


def test_a_sink_whose_opening_raises_does_not_end_the_relay(outbox: Outbox) -> None:
    outbox.configure()
    outbox.broker.script(open="error")
    with outbox.relay() as relay:
        ids = outbox.insert(5)
        wait_until(lambda: "RuntimeError" in circuits(outbox).get("main", ""), what="its failing")
        assert relay.healthy()
        outbox.broker.script(open="escape")
        wait_until(lambda: "Escape" in circuits(outbox).get("main", ""), what="its failing otherwise")
        assert relay.healthy()
        outbox.broker.script()
        outbox.wait_until_empty()
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)


def test_an_outage_whose_reason_no_database_takes_stops_nothing(outbox: Outbox) -> None:
    outbox.configure({"main": {}, "other": {}})
    outbox.broker.script(batch={"do": "unavailable", "reason": "odd \x00 and \ud800 and " + "long " * 100_000})
    with outbox.relay() as relay:
        outbox.insert(5)
        wait_until(outbox.broker.calls)
        wait_until(lambda: "odd" in circuits(outbox).get("main", ""))
        assert relay.events("maintenance_failed") == []
        outbox.broker.script()
        outbox.wait_until_empty()
        assert max(len(line) for line in relay.server.log.read_text().splitlines()) < 5000
