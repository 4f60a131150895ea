"""Bisection: finds the rows of a batch that the database refuses, when its error does not name them."""

import math
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple


class Bisection[T, R](NamedTuple):
    """The outcome of `bisect_batch`."""

    results: list[R]
    """The return value of `work` for each part that succeeded."""
    refused: list[tuple[T, Exception]]
    """Each item that failed alone, with its error."""


def bisect_batch[T, R](
    items: Sequence[T],
    work: Callable[[list[T]], R],
    is_refusal: Callable[[Exception], bool],
    seconds: float = math.inf,
) -> Bisection[T, R]:
    """Run `work` on all items. If that is refused, run it on each half, in order, down to single items.

    Args:
        work: processes a part atomically, in its own transaction or savepoint.
        is_refusal: whether an error is about the items. Any other error is raised.
        seconds: a refusal after this time ends the search, and leaves the other items undone.
    """
    bisection: Bisection[T, R] = Bisection([], [])
    parts = [list(items)] if items else []
    give_up_at = time.monotonic() + seconds
    while parts:
        part = parts.pop()
        try:
            bisection.results.append(work(part))
        except Exception as error:
            if not is_refusal(error):
                raise
            if time.monotonic() > give_up_at:
                break
            if half := len(part) // 2:
                parts += [part[half:], part[:half]]
            else:
                bisection.refused.append((part[0], error))
    return bisection
