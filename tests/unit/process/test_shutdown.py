"""How the end of a relay reaches its context. In the same way: a part that is made once the end has begun."""

from __future__ import annotations

import errno
import os
import threading

from relay.runtime.shutdown import Shutdown


def test_a_graceful_stop_reaches_every_part() -> None:
    whole = Shutdown()
    part = whole.child()
    of_a_part = part.child()
    whole.stop()
    for each in (whole, part, of_a_part, whole.child()):
        assert each.is_set()
        assert each.wait(0)
        assert not each.wait_for_abort(0)


def test_a_stop_at_once_is_also_a_graceful_one() -> None:
    whole = Shutdown()
    part = whole.child()
    whole.abort()
    for each in (whole, part):
        assert each.is_set()
        assert each.wait_for_abort(0)


def test_the_end_of_a_part_is_not_that_of_the_whole() -> None:
    whole = Shutdown()
    part, other = whole.child(), whole.child()
    part.stop()
    assert part.is_set()
    for each in (whole, other):
        assert not each.is_set()
        assert not each.wait(0)


def test_parts_that_nobody_has_any_more_are_forgotten() -> None:
    whole = Shutdown()
    part = whole.child()
    assert list(whole._children) == [part]
    del part
    assert list(whole._children) == []


def test_a_thread_starts_again_after_what_nobody_expected() -> None:
    rounds: list[int] = []

    def run() -> None:
        rounds.append(len(rounds))
        if len(rounds) < 3:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    Shutdown().thread("heartbeat", run).run()
    assert rounds == [0, 1, 2]


def test_a_thread_that_fails_ends_with_the_process() -> None:
    stopping, failed = Shutdown(), threading.Event()

    def run() -> None:
        failed.set()
        raise RuntimeError("whatever it is")

    thread = stopping.thread("maintenance", run)
    thread.start()
    assert failed.wait(60)
    stopping.abort()
    thread.join(60)
    assert not thread.is_alive()
