"""Safeguards of order and ownership that need no database."""

import random
from unittest.mock import Mock
from uuid import uuid4

import pytest

from relay.claims.claim import Claim, messages_of
from relay.claims.regrouping import regroup
from relay.python_jobs.consuming.fetched import FetchedJobs
from sinks.receipts import Receipts
from sinks.testing import message
from tests.unit.claims.rows import row


def claim_of(*rows, **fields):
    return Claim(uuid4(), "main", list(rows), messages_of(rows, {}), 0, **fields)


@pytest.mark.parametrize(("deaths", "is_suspect"), [(None, False), (1, False), (2, True)])
def test_a_message_runs_apart_after_two_crashes(deaths, is_suspect):
    assert claim_of(row(deaths=deaths, unread_bytes=9)).is_suspect is is_suspect


@pytest.mark.parametrize("ledgers", [(None, "ledger"), ("ledger", None)])
def test_parts_of_claims_keep_a_cut_overs_ledger_and_their_doubts(ledgers):
    claims = [claim_of(row(id=number), receipts=Receipts(ledger)) for number, ledger in enumerate(ledgers)]
    claims[0].in_doubt.add(0)
    receipts = regroup([(claim, claim.ids) for claim in claims], uuid4()).receipts
    assert (receipts.ledger, receipts.in_doubt) == ("ledger", {0})


@pytest.mark.parametrize("seed", range(20))
def test_no_fetched_job_is_taken_while_an_earlier_lane_of_its_key_is_under_way(seed):
    chance, jobs, lanes, ended = random.Random(seed), FetchedJobs(ordered=True), [], []
    waiting = [Mock(message=message(number, key=chance.choice("ab"))) for number in range(40)]
    while len(ended) < 40:
        jobs.add([waiting.pop(0) for _ in range(min(len(waiting), chance.randrange(4)))])
        lanes += jobs.take(lambda job: job.number // 5)
        assert len({lane[0].key for lane in lanes}) == len(lanes)
        assert lanes or len(ended) + len(waiting) == 40
        if lanes and chance.random() < 0.2:
            jobs.put_back(lanes.pop(chance.randrange(len(lanes))))
        elif lanes:
            lane = chance.choice(lanes)
            ended.append(lane.pop(0))
            jobs.remove(ended[-1:])
            lanes = [one for one in lanes if one]
    for key in "ab":
        numbers = [job.number for job in ended if job.key == key]
        assert numbers == sorted(numbers)
