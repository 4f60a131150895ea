"""Determines the outcomes of requeued messages.

A delivered message is deleted, and so is a cancelled one. A sink's history tells them apart. Without a history, a
message that is gone counts as delivered only if nothing suggests that somebody removed it.

Recording every delivery would make every settle more expensive. Revisit this if `relay.cancel` ever leaves a record.
"""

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
"""The maximum number of command runs to read from the audit log."""

MessageOutcome = Literal["delivered", "arrived_before", "dead", "removed", "unknown", "pending"]


class RequeueOutcome(NamedTuple):
    """The numbers of requeued messages by outcome. All fields except `maybe_dropped` add up to the total."""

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
    # Read the outbox before the tables that a message moves to, so that a message that moves meanwhile is found.
    outcomes: dict[int, MessageOutcome] = dict.fromkeys(still_pending(database, ids, list(by_sink)), "pending")
    outcomes |= dict(database.query(statement("admin/dead/requeued_fates"), {"ids": ids}))
    runs = [run for run in audit.runs(database, since=since, limit=MAX_RUNS) if run.command in REMOVING_COMMANDS]
    maybe_dropped = 0
    for sink, sink_messages in by_sink.items():
        outcomes |= _outcomes_of_deleted(
            database, sink, [message for message in sink_messages if message.id not in outcomes], since, runs
        )
        if sinks and sink in sinks:
            maybe_dropped += _count_maybe_dropped(
                [message for message in sink_messages if outcomes[message.id] == "delivered"], sinks[sink], since
            )
    return RequeueOutcome(
        **{str(outcome): n for outcome, n in Counter(outcomes.values()).items()}, maybe_dropped=maybe_dropped
    )


def _outcomes_of_deleted(
    database: Database, sink: str, messages: Sequence[RequeuedMessage], since: str, runs: Iterable[AuditRun]
) -> dict[int, MessageOutcome]:
    """Return, by id, the outcome of one sink's messages that are neither pending nor dead.

    `runs` are the commands that have removed any messages since the requeue.
    """
    if not messages:
        return {}
    params = {"sink": sink, "since": since, "ids": [message.id for message in messages]}
    ((may_read_history, was_paused, is_served),) = database.query(statement("admin/dead/requeued_sink"), params)
    if may_read_history:
        delivered_ids = {id for (id,) in database.query(statement("admin/dead/requeued_in_history"), params)}
        return {message.id: "delivered" if message.id in delivered_ids else "removed" for message in messages}
    if was_paused:
        return {message.id: "removed" for message in messages}
    removed_ids = set[str]()
    suspected_ids = set[str]()
    all_suspected = False
    for run in runs:
        if run.filter.get("sink", sink) != sink:
            continue
        filter_ids = run.filter.get("ids")
        named_ids = set(map(str, filter_ids)) if isinstance(filter_ids, list) else set()
        if not named_ids:
            all_suspected = True
        suspected_ids |= named_ids
        # A message_id may stand for several copies, so only row ids can be compared with the number of changes.
        if run.changed >= len(named_ids) and all(name.isdigit() for name in named_ids):
            removed_ids |= named_ids

    def outcome_of(message: RequeuedMessage) -> MessageOutcome:
        if str(message.id) in removed_ids:
            return "removed"
        # An application can cancel a message by its dedupe_key, which leaves no audit row.
        is_suspect = all_suspected or (message.has_dedupe_key and not is_served)
        if is_suspect or str(message.id) in suspected_ids or str(message.message_id) in suspected_ids:
            return "unknown"
        return "delivered"

    return {message.id: outcome_of(message) for message in messages}


def _count_maybe_dropped(delivered: Sequence[RequeuedMessage], sink: SinkSettings, since: str) -> int:
    """Count the messages that kept their message_id, and died within the time in which the broker drops duplicates."""
    seconds = sink.sink_class.deduplication_s(sink.options)
    if seconds is None:
        return 0
    requeued_at = datetime.fromisoformat(since)
    return sum(
        message.is_same_id and (requeued_at - message.died_at).total_seconds() < seconds for message in delivered
    )
