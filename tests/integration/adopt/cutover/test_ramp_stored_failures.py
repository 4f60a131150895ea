"""A consumer that stores a failure in the outbox acknowledges the job, and the ramp still counts it as failed."""

import pytest

from relay.adopt.cutover.ramp.state import Step
from tests.integration.adopt.cutover.ramping import ramps

STREAM = {"type": "redis-stream", "stream": "main"}
STORE = "select relay.store_failure('billing', %s, 'workers', %s::uuid, 'Send', %s, '{}', rejected => %s)"


@pytest.fixture
def ramping(outbox, redis_url, redis_client):
    """Begins a ramp, and lets a group acknowledge ten jobs. Returns the ramp and the ids of the jobs."""
    redis_client.xgroup_create("main", "workers", mkstream=True)
    with ramps(outbox, redis_url, redis_client) as make:

        def begin(without=(), **plan):
            ramp = make(STREAM, steps=[Step(share=100, seconds=0)], without=["verified", *without], **plan)
            ramp.deliver(10)
            outbox.sql("insert into relay.sinks (name) values ('billing')")
            ((_, entries),) = redis_client.xreadgroup("workers", "one", {"main": ">"})
            redis_client.xack("main", "workers", *(position for position, _ in entries))
            return ramp, [fields[b"message_id"].decode() for _, fields in entries]

        yield begin


@pytest.mark.parametrize("without", [[], ["finished"]])
def test_a_ramp_steps_back_for_retrying_and_dead_jobs(ramping, outbox, without):
    ramp, jobs = ramping(without, max_failed=10)
    outbox.sql(STORE, "main", jobs[0], "KeyError at shop.py:7", False)
    outbox.sql(STORE, "main", jobs[1], "no such order", True)
    outbox.sql(STORE, "another", jobs[2], "KeyError at shop.py:7", False)
    assert (ramp.rounds(1), ramp.results()) == (("stepped_back", 0), {"failures": "fails", "verified": "off"})
    assert "2 jobs" in ramp.ramp.progress.reason
    assert "KeyError at shop.py:7" in ramp.ramp.progress.reason


def test_a_job_has_finished_once_it_has_left_the_outbox(ramping, outbox):
    ramp, jobs = ramping(max_failed=10)
    outbox.sql(STORE, "main", jobs[0], "KeyError at shop.py:7", False)
    outbox.sql(STORE, "main", jobs[1], None, False)
    assert (ramp.rounds(3), ramp.steps()) == (("running", 100), [(100, 10, 8, 1, 1)])
    outbox.sql("delete from relay.outbox")
    assert (ramp.rounds(3), ramp.steps()) == (("done", 100), [(100, 10, 10, 0, 0)])
