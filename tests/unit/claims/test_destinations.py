"""What one claim says of the destinations of a sink, and what a relay holds back because of it."""

from __future__ import annotations

from collections.abc import Sequence
from uuid import uuid4

from relay.claims.claim import Claim
from relay.claims.outages.destinations import Destinations, Skipped
from sinks.base import DELIVERED, Batch, Defer, Message, Outcome, Sink, SinkConfig
from sinks.testing.messages import message
from tests.unit.claims.rows import row


class ByKind(Sink):
    """Its destinations are named as the messages' kinds."""

    def destination(self, message: Message) -> str | None:
        if message.kind == "raises":
            raise RuntimeError
        return message.kind

    def send(self, batch: Batch) -> Sequence[Outcome]:
        return [DELIVERED] * len(batch.messages)


def known() -> Destinations:
    destinations = Destinations()
    destinations.bind(ByKind(SinkConfig("sink", None)))
    return destinations


def claim(*kinds: str, keys: Sequence[str | None] = (), ordered: bool = False) -> Claim:
    facts = [(number, kind, keys[number] if keys else None) for number, kind in enumerate(kinds)]
    rows = [row(id=number, kind=kind, key=key) for number, kind, key in facts]
    messages = [message(number, kind=kind, key=key) for number, kind, key in facts]
    return Claim(uuid4(), "sink", rows, messages, claimed_us=0, ordered=ordered)


def probe_of(name: str, *kinds: str) -> Claim:
    """A claim whose first message was let go to find out about a destination."""
    found = claim(*kinds)
    found.rows[0] = found.rows[0]._replace(destination=name)
    return found


def test_what_goes_to_an_unavailable_destination_is_held_back_until_it_took_a_message() -> None:
    destinations = known()
    first = claim("a", "b", "raises")
    assert destinations.skip_unavailable(first) == {}
    found = destinations.results(first, [Defer("missing", "a"), DELIVERED, DELIVERED])
    assert (found["a"].refused, found["a"].should_log_change, found["a"].probes) == (True, True, False)
    held = destinations.skip_unavailable(claim("b", "a", "raises"))
    assert held == {1: Skipped("missing", "a")}
    probe = probe_of("a", "a", "a")
    assert destinations.skip_unavailable(probe).keys() == {1}
    found = destinations.results(probe, [DELIVERED, Skipped("missing", "a")])
    assert (found["a"].works, found["a"].delivered, found["a"].reason) == (True, 1, "missing")
    assert destinations.skip_unavailable(claim("a")) == {}


def test_a_probe_that_failed_is_no_news() -> None:
    destinations = known()
    destinations.results(claim("a"), [Defer("missing", "a")])
    probe = probe_of("a", "a")
    found = destinations.results(probe, [Defer("denied", "a")])
    assert (found["a"].probes, found["a"].should_log_change, found["a"].reason) == (True, False, "denied")


def test_what_is_held_back_says_nothing_of_its_destination() -> None:
    destinations = known()
    destinations.results(claim("a"), [Defer("missing", "a")])
    found = destinations.results(claim("a"), [Skipped("missing", "a")])
    assert (found["a"].refused, found["a"].works) == (False, False)


def test_a_key_is_not_overtaken_by_its_later_messages() -> None:
    destinations = known()
    destinations.refresh({"a": "missing"}, frozenset())
    mixed = claim("a", "b", "b", keys=["k", "k", "other"], ordered=True)
    assert destinations.skip_unavailable(mixed).keys() == {0, 1}
    assert destinations.skip_unavailable(claim("a", "b", "b", keys=["k", "k", "other"])).keys() == {0}


def test_the_only_destination_is_left_to_the_circuit() -> None:
    destinations = known()
    destinations.sole = "a"
    found = destinations.results(claim("a"), [Defer("missing", "a")])
    assert not found["a"].parked
    assert destinations.skip_unavailable(claim("a")) == {}
    destinations.refresh({"a": "missing"}, frozenset({"a"}))
    assert destinations.results(claim("other"), [DELIVERED])["a"].works


def test_a_sink_of_which_nothing_is_delivered_says_why() -> None:
    destinations = known()
    destinations.results(claim("a"), [Defer("missing", "a")])
    said = [destinations.blocked]
    destinations.results(claim("b"), [DELIVERED])
    said.append(destinations.blocked)
    destinations.results(claim("a"), [DELIVERED])
    # As far as anybody knows, until another one takes messages.
    destinations.results(claim("c"), [Defer("denied", "c")])
    said.append(destinations.blocked)
    assert said == ["a: missing", None, "c: denied"]


def test_what_was_just_learnt_is_not_forgotten_for_an_older_look() -> None:
    """The database knows it once the claim is settled."""
    destinations = known()
    destinations.results(claim("a"), [Defer("missing", "a")])
    destinations.results(claim("b"), [DELIVERED])
    destinations.refresh({}, frozenset())
    assert destinations.skip_unavailable(claim("a")).keys() == {0}
    destinations.results(claim("a"), [Defer("missing", "a")])
    assert destinations.blocked is None


def test_messages_without_a_key_wait_for_nobody() -> None:
    destinations = known()
    destinations.refresh({"a": "missing"}, frozenset())
    assert destinations.skip_unavailable(claim("a", "b", keys=[None, None], ordered=True)).keys() == {0}


def test_the_turn_of_a_stuck_key_is_sent_though_its_destination_is_unavailable() -> None:
    destinations = known()
    destinations.refresh({"a": "missing"}, frozenset())
    turn = claim("a", "a", "a", keys=["k", "other", None], ordered=True)
    turn.rows[0] = turn.rows[0]._replace(send_limit=0)
    assert destinations.skip_unavailable(turn).keys() == {1, 2}


def test_beside_the_only_destination_others_that_it_had_are_known() -> None:
    destinations = known()
    destinations.sole = "a"
    destinations.refresh({"a": "missing", "b": "missing"}, frozenset())
    assert destinations.skip_unavailable(claim("a", "b")).keys() == {1}


def test_of_several_refusals_the_first_reason_is_kept_and_any_may_be_the_probe() -> None:
    destinations = known()
    several = probe_of("a", "a", "a", "a")
    found = destinations.results(several, [Defer("one", "a"), Defer("other", "a"), DELIVERED])
    assert (found["a"].reason, found["a"].probes, found["a"].delivered, found["a"].works) == ("one", True, 1, False)
    assert destinations.skip_unavailable(claim("a")).keys() == {0}


def test_a_delivered_probe_speaks_for_what_it_was_let_go_for() -> None:
    """Another relay may have found that out, and the message's own name be another one by now."""
    destinations = known()
    probe = probe_of("a", "renamed", "b")
    found = destinations.results(probe, [DELIVERED, DELIVERED])
    assert found.keys() == {"a"}
    assert (found["a"].delivered, found["a"].should_log_change) == (1, False)


def test_what_is_delivered_says_something_of_unavailable_destinations_only() -> None:
    destinations = known()
    destinations.refresh({"a": "missing", "b": "missing"}, frozenset())
    found = destinations.results(claim("a", "c"), [DELIVERED, DELIVERED])
    assert found.keys() == {"a"}
    assert found["a"].should_log_change
    assert destinations.blocked is None
    assert destinations.skip_unavailable(claim("a", "b")).keys() == {1}


def test_what_the_circuit_probes_is_available_with_the_first_delivery() -> None:
    destinations = known()
    destinations.refresh({}, frozenset({"a"}))
    assert destinations.results(claim("b"), [Defer("no", "b")]).keys() == {"b"}
    found = destinations.results(claim("c", "c"), [DELIVERED, DELIVERED])
    assert found.keys() == {"a"}
    assert (found["a"].delivered, found["a"].works) == (1, True)


def test_what_taught_nothing_new_keeps_no_newer_look_away() -> None:
    destinations = known()
    destinations.refresh({"a": "missing"}, frozenset())
    destinations.results(claim("a"), [Skipped("missing", "a")])
    destinations.refresh({}, frozenset())
    assert destinations.skip_unavailable(claim("a")) == {}
