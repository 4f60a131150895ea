"""What is promised of a dedupe_key: a message is dropped only for one of its kind that outlasts the writer's commit.

Transactions say what they could see (`pg_snapshot`), so that no clock is needed to tell who was live when.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

import psycopg

UNROUTED = "unrouted"
LIVES = """
select what, sink, kind, dedupe_key, id, number, xact::text::bigint, snapshot::text from public.model_audit
 where dedupe_key like 'job-%' and what <> 'dead' order by at
"""
ANSWERS = """
select number, kind, dedupe_key, before::text, answer is null, after::text, xact::text::bigint
  from public.model_enqueued
"""


class Snapshot:
    """Which transactions were over at a moment.

    Args:
        text: of a pg_snapshot.
    """

    def __init__(self, text: str) -> None:
        lowest, highest, open_ones = text.split(":")
        self._lowest, self._highest = int(lowest), int(highest)
        self._open = {int(each) for each in open_ones.split(",") if each}

    def shows(self, transaction: int) -> bool:
        """Whether it was over; of those that committed."""
        return transaction < self._lowest or (transaction < self._highest and transaction not in self._open)


@dataclass
class Life:
    """A message in the queue of one sink, from one transaction to another one."""

    id: int
    number: int
    began: int
    ended: int | None = None
    ended_in: Snapshot | None = None
    is_dropped: bool = False

    def outlasts(self, transaction: int) -> bool:
        """Whether it was still there after that transaction's commit."""
        return not self.is_dropped and (self.ended_in is None or self.ended_in.shows(transaction))

    def was_seen(self, answer: Answer) -> bool:
        """Whether that transaction may have met it."""
        if self.began == answer.transaction:
            return self.number < answer.number
        return answer.after.shows(self.began) and not (self.ended and answer.before.shows(self.ended))


class Answer(NamedTuple):
    """What `relay.enqueue` said."""

    number: int
    kind: str
    dedupe_key: str
    before: Snapshot
    refused: bool
    """It answered null."""
    after: Snapshot
    transaction: int


Lives = dict[tuple[str, str, str], list[Life]]
"""By sink, kind and dedupe_key, in the order in which they began."""


def wrong(url: str, sinks: Mapping[str, str]) -> Iterator[str]:
    """What does not hold.

    Args:
        sinks: those of the plan, each with the one to which the routes give its messages.
    """
    with psycopg.connect(url) as conn:
        lives: Lives = defaultdict(list)
        yield from _live(conn.execute(LIVES), lives)
        for number, kind, dedupe_key, before, refused, after, transaction in conn.execute(ANSWERS):
            answer = Answer(number, kind, dedupe_key, Snapshot(before), refused, Snapshot(after), transaction)
            to = sinks.get(kind.removeprefix("to."))
            targets = [{sink} for sink in sinks.values()] if to is None else [{to, UNROUTED}]
            yield from _judge(answer, targets, lives)


def _live(rows: Iterable[tuple[Any, ...]], lives: Lives) -> Iterator[str]:
    """Go through what was written and what left, in its order."""
    for what, sink, kind, dedupe_key, id, number, transaction, snapshot in rows:
        of = lives[sink, kind, dedupe_key]
        if what == "live":
            of.append(Life(id, number, transaction))
        elif live := next((life for life in reversed(of) if life.id == id and life.ended is None), None):
            live.ended, live.ended_in, live.is_dropped = transaction, Snapshot(snapshot), what == "dropped"
        else:
            yield f"{sink} {dedupe_key}: {number} (id {id}) is gone, but was not live"


def _judge(answer: Answer, targets: list[set[str]], lives: Lives) -> Iterator[str]:
    """Each target had the message or another one after the commit: one of the sinks that it may be."""
    written = met = False
    for target in targets:
        there = [life for sink in target for life in lives[sink, answer.kind, answer.dedupe_key]]
        written = written or any(life.number == answer.number for life in there)
        met = met or any(life.number != answer.number and life.was_seen(answer) for life in there)
        if not any(life.outlasts(answer.transaction) for life in there):
            names = " or ".join(sorted(target))
            yield f"{answer.number} {answer.dedupe_key}: {names} had neither it nor another one after the commit"
    if answer.refused and not met:
        yield f"{answer.number} {answer.dedupe_key}: it was refused, and no other one was live"
    if not answer.refused and not written:
        yield f"{answer.number} {answer.dedupe_key}: it was taken, and it is nowhere"
