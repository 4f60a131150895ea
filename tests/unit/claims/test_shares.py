"""The account of priorities and groups over many claims."""

from collections import Counter
from itertools import accumulate, islice, repeat

import pytest

from relay.claims.batch_size import BatchSizer
from relay.claims.priority.shares import MAX_OWED_GROUPS, Candidate, Shares

URGENT, HIGH, NORMAL, LOW = range(4)


def message(level, group=0):
    return Candidate(b"", 1, 0, None, level, group)


def claim(shares, levels, limit, sizes=None, most_bytes=0):
    """Claim the first messages of endless backlogs, as many as fit and at least one; the level of each."""
    chosen = list(islice(shares.merge({level: repeat(message(level)) for level in levels}), limit))
    fit = sum(size <= most_bytes for size in accumulate(sizes[one.level] for one in chosen)) if sizes else limit
    sent = chosen[: max(fit, 1)]
    shares.charge(chosen, sent, levels[1:], limit)
    return [one.level for one in sent]


@pytest.mark.parametrize("limits", [[1], [6], [5, 7, 1, 13], [250]], ids=str)
def test_the_shares_do_not_depend_on_the_size_of_claims(limits):
    shares, sent = Shares(), Counter()
    for limit in limits * 100:
        shares = Shares.loads(shares.dumps())
        sent.update(claim(shares, [URGENT, HIGH, NORMAL, LOW], limit))
    assert [sent[HIGH], sent[NORMAL], sent[LOW]] == pytest.approx([sent.total() / 10] * 3, abs=1)


@pytest.mark.parametrize("large", [200_000, 900_000, 3_000_000])
@pytest.mark.parametrize("which", [[LOW], [URGENT], [URGENT, HIGH, LOW]], ids=str)
def test_the_shares_hold_when_a_limit_on_bytes_cuts_claims(which, large):
    sizes = dict.fromkeys(range(4), 300) | dict.fromkeys(which, large)
    shares, sizer, sent = Shares(), BatchSizer(200, 2_500_000), Counter()
    for _ in range(100):
        taken = claim(shares, [URGENT, HIGH, LOW], sizer.limit, sizes, 2_500_000)
        sizer.took(len(taken), sum(sizes[level] for level in taken))
        sent.update(taken)
    assert [sent[HIGH], sent[LOW]] == pytest.approx([sent.total() / 10] * 2, abs=2)


def test_a_priority_that_had_the_sink_to_itself_soon_gets_its_tenth_again():
    shares = Shares()
    shares.charge([message(LOW)] * 1000, [message(LOW)] * 1000, [LOW], 1000)
    assert LOW in claim(shares, [URGENT, LOW], 20)


def test_groups_that_a_claim_left_out_are_owed_their_messages_within_a_bound():
    shares, chosen = Shares(), [message(NORMAL, group) for group in range(1000) for _ in range(2)]
    shares.charge(chosen, chosen[:3], [], 2000)
    owed = Shares.loads(shares.dumps()).owed
    assert list(owed.items())[:2] == [((NORMAL, 1), 1), ((NORMAL, 2), 2)]
    assert len(owed) == MAX_OWED_GROUPS
