"""Measures how long sessions have held vacuum back, and finds those that exceed the limit of their rule."""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import NamedTuple

from relay.config.watchdog import Rule
from relay.database.horizon import Holder
from sinks.basics.patterns import matches


class Overdue(NamedTuple):
    """A database session that has held vacuum back for too long.

    `rule` is the first watchdog rule that matches the session, and `rule_index` is its index in the configuration.
    """

    session: Holder
    held: float
    """Seconds for which the session has held vacuum back."""
    rule: Rule
    rule_index: int


class Stopwatch:
    """Measures for how long the sessions of one server have held vacuum back.

    The age of a transaction can overstate that time. At `read committed`, a reader takes a new snapshot for each
    statement, and another session's isolation level is not visible. So a reader is measured from its last change of
    state, or from the first check that saw its current snapshot. A writer is measured from the start of its
    transaction.

    Args:
        clock: returns monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._since: dict[tuple[object, ...], float] = {}

    def read(self, holders: Iterable[Holder], open_ids: Container[str | None] = ()) -> list[tuple[Holder, float]]:
        """Return each session among `holders` with the seconds that it has held vacuum back. Forget all other sessions.

        Args:
            open_ids: the ids of the primary's open transactions. An open transaction pins the xmin of every new
                snapshot, so a reader that takes new snapshots seems to keep an old snapshot. That time is not counted.
                Otherwise a protected writer could cause the watchdog to end harmless readers.
        """
        now = self._clock()
        sessions = {
            (holder.pid, holder.began, holder.xid): holder
            for holder in holders
            if holder.kind == "session" and holder.began
        }
        since: dict[tuple[object, ...], float] = {}
        for key, holder in sessions.items():
            is_pinned_by_other = not holder.writes and holder.xid in open_ids
            since[key] = now if is_pinned_by_other else self._since.get(key, now)
        self._since = since
        return [
            (holder, max(_held_seconds_from_timestamps(holder), now - self._since[key]))
            for key, holder in sessions.items()
        ]


def _held_seconds_from_timestamps(session: Holder) -> float:
    transaction_age_s = session.seconds or 0.0
    return transaction_age_s if session.writes else min(transaction_age_s, session.state_seconds or 0.0)


def overdue(sessions: Iterable[tuple[Holder, float]], rules: Sequence[Rule], database: str) -> Iterator[Overdue]:
    """Yield each session that exceeds the limit of its first matching rule. Sessions without a rule are ignored.

    Args:
        sessions: each session with the seconds that it has held vacuum back, from `Stopwatch.read`.
        database: the name of the outbox's database, for rules that name none.
    """
    for session, held in sessions:
        index = next((index for index, rule in enumerate(rules) if _applies(rule, session, database)), None)
        if index is not None and held > rules[index].limit:
            yield Overdue(session, held, rules[index], index)


def _applies(rule: Rule, session: Holder, database: str) -> bool:
    # This includes "idle in transaction (aborted)", which still holds vacuum back after an error in a savepoint.
    state = "idle in transaction" if str(session.state).startswith("idle") else "active"
    if not matches(rule.role, session.role or ""):
        return False
    if not matches(rule.application, session.application or ""):
        return False
    if rule.state not in ("any", state):
        return False
    if rule.database:
        return matches(rule.database, session.database or "")
    return session.database == database
