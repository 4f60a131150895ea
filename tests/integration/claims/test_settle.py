"""How claims end on a real database, in a queue without order and in one with it: what is written, and what is not.

In the same way could go: an end that the database refuses (`tests/integration/process/test_unsettled.py`), one whose
answer is lost under a whole relay (`tests/faults/test_deaths.py`).
"""

from __future__ import annotations

import pytest

from relay.claims.claim import LostClaim
from relay.claims.outages.destinations import DestinationResult, Skipped
from relay.claims.outages.parking import unpark_due_destinations, write_destinations
from relay.errors import RelayError
from relay.maintenance.destinations import DestinationProbes
from sinks.base import ARRIVED, DELIVERED, Defer, Reject, Retry
from tests.integration.claims.conftest import Worker

REFUSE = """
create function public.refuse() returns trigger language plpgsql as $$ begin raise 'not today'; end $$;
create trigger refuse before delete on relay.outbox for each row execute function public.refuse();
"""


@pytest.mark.parametrize("unknown", [False, True])
@pytest.mark.parametrize("died", [False, True])
def test_what_is_given_back_is_written_only_where_there_is_something_to_write(
    worker: Worker, unknown: bool, died: bool
) -> None:
    ids = worker.insert(1, 2, 3)
    before = worker.rows("ctid, xmin::text")
    claim = worker.claim()
    worker.queue.release(claim, unknown=unknown, reason="an outage", died=died)
    assert (worker.rows("ctid, xmin::text") == before) == (not unknown and not died)
    tokens = [claim.token] if unknown else None
    assert worker.rows("attempts, prior_tokens, deaths") == [(0, tokens, 1 if died else None)] * 3
    again = worker.claim()
    assert again.ids == list(ids)
    assert {(one.attempts, one.prior_tokens) for one in again.messages} == {(1, tuple(tokens or ()))}


def test_a_claim_of_which_nobody_heard_is_given_back(worker: Worker) -> None:
    ids = worker.insert(1, 2)
    claim = worker.claim()
    assert worker.queue.claim(100) is None
    worker.queue.abandon(claim.token)
    assert worker.claim().ids == list(ids)


@pytest.mark.parametrize("apart", [1, 2**23, 2**62])
def test_rows_that_changed_their_places_are_found_and_no_other_is_touched(worker: Worker, apart: int) -> None:
    """What lies now where they were, waits for its time. Ids that lie far apart are told in another way."""
    (gone,) = worker.sink.insert("gone", run_at="2099-01-01")
    ids = worker.insert(10, 10 + apart)
    (other,) = worker.sink.insert("other", run_at="2099-01-01")
    claim = worker.claim()
    assert claim.ids == list(ids)
    worker.sink.sql("delete from relay.outbox where id = %s", gone)
    worker.sink.sql("vacuum full relay.outbox")
    worker.settle(claim, DELIVERED, DELIVERED)
    assert worker.rows() == [(other,)]


def test_a_claim_that_was_ended_without_an_answer_is_ended(worker: Worker) -> None:
    """The same as when it is ended for the first time: it is not lost, and nothing is written twice."""
    worker.insert(1, 2)
    claim = worker.claim()
    for _ in range(2):
        worker.settle(claim, DELIVERED, Retry("no"))
        assert worker.rows("id, attempts, last_error") == [(2, 1, "no")]
    worker.insert(3)
    other = worker.claim()
    for _ in range(2):
        worker.queue.release(other, unknown=True, reason="an outage")
        assert worker.rows("id, attempts, cardinality(prior_tokens)") == [(2, 1, None), (3, 0, 1)]
    with pytest.raises(LostClaim):
        worker.settle(claim, DELIVERED, DELIVERED)


def test_a_claim_whose_end_was_rolled_back_can_be_lost(worker: Worker) -> None:
    worker.insert(1)
    claim = worker.claim()
    worker.sink.sql(REFUSE)
    with pytest.raises(RelayError, match="not today"):
        worker.settle(claim, DELIVERED)
    worker.sink.sql("drop trigger refuse on relay.outbox")
    worker.sink.expire_claims()
    worker.sink.upkeep()
    with pytest.raises(LostClaim):
        worker.settle(claim, DELIVERED)
    assert worker.rows("id, attempts") == [(1, 1)]


def test_each_outcome_keeps_the_token_where_it_may_have_arrived(worker: Worker) -> None:
    worker.insert(1, 2, 3, 4)
    claim = worker.claim()
    worker.settle(claim, ARRIVED, Retry("no"), Reject("bad"), Retry("held", 5.0, counted=False), unknown=claim.token)
    kept = worker.rows("id, attempts, last_error, prior_tokens")
    assert kept[0] == (2, 1, "no", [claim.token])
    assert kept[1][:3] == (4, 0, "held")
    assert worker.sink.sql("select id, error, attempts, prior_tokens from relay.dead") == [(3, "bad", 1, [claim.token])]
    assert worker.sink.sql("select id, message_id from relay.arrived") == [(1, claim.messages[0].message_id)]


def test_message_that_is_held_back_beside_a_delivered_probe_follows_it(worker: Worker) -> None:
    """The settle that parks it also ends the destination's outage: nothing would probe for it afterwards."""
    worker.insert(1)
    worker.settle(worker.claim(), Defer("missing", "topic"))
    worker.sink.sql("update relay.destinations set retry_at = now()")
    assert unpark_due_destinations(worker.database, 1) == 1
    worker.insert(2)
    worker.queue.shared.start_hint.go_back(1)
    worker.settle(worker.claim(), DELIVERED, Skipped("missing", "topic"))
    worker.queue.shared.start_hint.go_back(1)
    assert worker.claim().ids == [2]


def test_a_settle_unparks_nothing_of_a_destination_whose_row_it_has_not_locked(worker: Worker) -> None:
    worker.insert(1)
    worker.settle(worker.claim(), Defer("missing", "topic"))
    worker.sink.sql("delete from relay.destinations")
    with worker.database.transaction() as conn:
        write_destinations(conn, worker.sink.settings.name, {"topic": DestinationResult(delivered=1)})
    assert worker.sink.sql("select run_at = 'infinity' from relay.outbox") == [(True,)]


def test_parked_message_whose_destination_is_forgotten_is_probed(worker: Worker) -> None:
    worker.insert(1)
    worker.settle(worker.claim(), Defer("missing", "topic"))
    worker.sink.sql("delete from relay.destinations")
    assert DestinationProbes(worker.database, dict).run().freed == 1
