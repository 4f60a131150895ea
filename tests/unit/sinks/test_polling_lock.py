"""The scheduler's lock."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from sinks.scheduling.lock import PollingLock


def test_threads_take_turns_also_if_the_holder_is_suspended():
    lock, total = PollingLock(), [0]

    def add(_):
        with lock:
            before = total[0]
            time.sleep(0)
            total[0] = before + 1

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(add, range(500)))
    assert total == [500]


def test_an_exception_passes_and_frees_the_lock():
    lock = PollingLock()
    for _ in range(2):
        with pytest.raises(KeyError), lock:
            raise KeyError
