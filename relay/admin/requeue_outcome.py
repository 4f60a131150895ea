"""What became of requeued messages.

A delivered message is deleted, and so is a cancelled one. A sink's history tells them apart. Without a history, a
message that is gone counts as delivered only if nothing suggests that somebody removed it.

Recording every delivery would make every settle more expensive. Revisit this if `relay.cancel` ever leaves a record.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final, Literal, NamedTuple

from relay.admin import audit
from relay.admin.audit import AuditRun
from relay.admin.dead import RequeuedMessage, still_pending
from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database

REMOVING_COMMANDS: Final = ("relay messages cancel", "relay dead discard", "relay erase", "relay cutover rollback")
"""The commands that delete pending or dead messages, as the audit log names them."""
MAX_RUNS: Final = 10_000
"""The most runs of commands that are read from the audit log."""

Fate = Literal["delivered", "arrived_before", "dead", "removed", "unknown", "pending"]


class RequeueOutcome(NamedTuple):
    """The numbers of requeued messages by what became of them. All but `maybe_dropped` add up to their total."""

    delivered: int = 0
    """Messages that the broker accepted."""
    arrived_before: int = 0
    """Messages that were not sent again, because the broker had them from an earlier claim."""
    dead: int = 0
    """Messages that are dead again, or have expired."""
    removed: int = 0
    """Messages that were cancelled, discarded or deleted in another way, and not delivered."""
    unknown: int = 0
    """Messages that were either delivered or removed. Only a history of their sink could tell."""
    pending: int = 0
    """Messages that are still in the outbox."""
    maybe_dropped: int = 0
    """Those of `delivered` that the broker drops without an error if it has seen their message_id lately."""


def requeue_outcome(
    database: Database,
    messages: Sequence[RequeuedMessage],
    since: str,
    sinks: Mapping[str, SinkSettings] | None = None,
) -> RequeueOutcome:
    """Count what has become of requeued messages so far.

    Args:
        messages: from `Requeued.messages`.
        since: a time just before the requeue, as timestamp text: `resolve_time(database, timedelta())`.
        sinks: the configured sinks, which know whether their brokers drop duplicates. Without them, `maybe_dropped`
            is 0.
    """
    by_sink: dict[str, list[RequeuedMessage]] = defaultdict(list)
    for message in messages:
        by_sink[message.sink].append(message)
    ids = [message.id for message in messages]
    # In the order in which a message moves, so that none is missed on its way.
    fates: dict[int, Fate] = dict.fromkeys(still_pending(database, ids, list(by_sink)), "pending")
    fates |= dict(database.query(statement("admin/dead/requeued_fates"), {"ids": ids}))
    runs = [run for run in audit.runs(database, since=since, limit=MAX_RUNS) if run.command in REMOVING_COMMANDS]
    maybe_dropped = 0
    for sink, own in by_sink.items():
        fates |= _fates_of_gone(database, sink, [one for one in own if one.id not in fates], since, runs)
        if sinks and sink in sinks:
            maybe_dropped += _maybe_dropped([one for one in own if fates[one.id] == "delivered"], sinks[sink], since)
    return RequeueOutcome(**{str(fate): n for fate, n in Counter(fates.values()).items()}, maybe_dropped=maybe_dropped)


def _fates_of_gone(
    database: Database, sink: str, gone: Sequence[RequeuedMessage], since: str, runs: Iterable[AuditRun]
) -> dict[int, Fate]:
    """Return, by id, the fate of one sink's messages that are neither pending nor dead.

    `runs` are the commands that have removed any messages since the requeue.
    """
    if not gone:
        return {}
    asked = {"sink": sink, "since": since, "ids": [one.id for one in gone]}
    ((may_read_history, was_paused, is_served),) = database.query(statement("admin/dead/requeued_sink"), asked)
    if may_read_history:
        delivered = {id for (id,) in database.query(statement("admin/dead/requeued_in_history"), asked)}
        return {one.id: "delivered" if one.id in delivered else "removed" for one in gone}
    if was_paused:
        return {one.id: "removed" for one in gone}
    removed, suspected, all_suspected = set[str](), set[str](), False
    for run in runs:
        if run.filter.get("sink", sink) != sink:
            continue
        given = run.filter.get("ids")
        named = set(map(str, given)) if isinstance(given, list) else set()
        all_suspected |= not named
        suspected |= named
        # A message_id may stand for several copies, so only row ids can be compared with the number of changes.
        if run.changed >= len(named) and all(name.isdigit() for name in named):
            removed |= named

    def fate(one: RequeuedMessage) -> Fate:
        if str(one.id) in removed:
            return "removed"
        # An application can cancel a message by its dedupe_key, which leaves no audit row.
        is_suspect = all_suspected or (one.has_dedupe_key and not is_served)
        return "unknown" if is_suspect or {str(one.id), str(one.message_id)} & suspected else "delivered"

    return {one.id: fate(one) for one in gone}


def _maybe_dropped(delivered: Sequence[RequeuedMessage], sink: SinkSettings, since: str) -> int:
    """Count the messages that kept their message_id, and died within the time in which the broker drops duplicates."""
    seconds = sink.sink_class.deduplication_s(sink.options)
    if seconds is None:
        return 0
    requeued_at = datetime.fromisoformat(since)
    return sum(one.is_same_id and (requeued_at - one.died_at).total_seconds() < seconds for one in delivered)
