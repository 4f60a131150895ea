"""The delays of the process's own retries."""

import pytest

from relay.runtime.outage_retries import Backoff, Stopped, retrying

LONGEST = [1, 2, 4, 5, 5]
"""The delays without jitter, for a base of 1 and a cap of 5."""


def are_within_jitter(delays):
    return all(longest / 2 <= delay <= longest for delay, longest in zip(delays, LONGEST, strict=True))


def test_delays_double_up_to_the_cap_until_a_reset():
    backoff = Backoff(1, 5)
    for _ in range(2):
        assert are_within_jitter([backoff.next() for _ in LONGEST])
        backoff.reset()
    assert 2.5 <= backoff.delay_s(10**6) <= 5


def test_a_repeated_call_has_the_same_delays_until_it_is_stopped():
    delays = []

    def wait(seconds):
        delays.append(seconds)
        return len(delays) == len(LONGEST)

    with pytest.raises(Stopped):
        retrying(ZeroDivisionError, base=1, cap=5, wait=wait, failed=lambda *_: None)(lambda: 1 / 0)
    assert are_within_jitter(delays)
