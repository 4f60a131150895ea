"""What the owners of a Kafka partition tell each other in their commits."""

import math
import random

import pytest

from sinks.contract.sources import BrokerLease
from sinks.kafka.progress import Progress


def owner(offset=-1001, note=None):
    return Progress(BrokerLease(math.inf), offset, note)


@pytest.mark.parametrize("seed", range(20))
def test_no_owner_skips_a_record_that_has_not_ended_and_the_note_stays_small(seed):
    choose = random.Random(seed)
    offsets = sorted(choose.sample(range(10**12, 10**12 + 3000), 2000))
    ended, commit = set(), (-1001, None)
    for _ in range(5):
        progress, share = owner(*commit), choose.choice([0.5, 0.99])
        unread = [offset for offset in offsets if offset >= commit[0]]
        assert ended >= set(offsets) - set(unread)
        for offset in unread[: choose.randrange(1, 2000)]:
            if not progress.take(offset):
                assert offset in ended
            elif choose.random() < share:
                del progress.unfinished[offset]
                ended.add(offset)
        commit = progress.commit(is_running=True)
        assert len(commit[1]) < 2000


def test_the_next_owner_runs_only_the_long_job_again():
    first = owner()
    for offset in range(100_000):
        first.take(offset)
        if offset != 7:
            del first.unfinished[offset]
    second = owner(*first.commit(is_running=False))
    assert ([offset for offset in range(7, 100_001) if second.take(offset)], second.follows_crash) == (
        [7, 100_000],
        False,
    )


@pytest.mark.parametrize("note", ["", "another client's", "outbox-relay at=9 running=1 suspect=20 ended=1,5"])
def test_a_note_of_another_offset_or_client_means_nothing(note):
    progress = owner(3, note)
    assert (all(map(progress.take, range(3, 20))), progress.follows_crash, progress.suspect_below) == (True, False, 0)
