"""Drafts the order in which jobs move."""

from collections.abc import Collection
from typing import Any, Final

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.custom_table.write_order import find_counters, find_write_order
from relay.adopt.planning.drafts.draft import TIME_LIKE_TYPES, Draft, sql

MIN_OVERTAKERS: Final = 5
"""The minimum number of sampled jobs that must have overtaken older jobs to show the direction of priorities."""
CLEAR_MAJORITY: Final = 10
"""The factor by which the overtakers in one direction must outnumber those in the other."""


def draft_order(draft: Draft) -> None:
    """Add `order` to `draft`. The setting is always explicit, so that a later schema change cannot alter the order."""
    has_key = "key" in draft.keys
    is_ordered_outbox = draft.is_outbox and has_key
    order = _write_order(draft) if draft.is_outbox or has_key else _due_order(draft)
    priority = None if is_ordered_outbox else draft.column_of("priority")
    if priority:
        counts = draft.sample.numbers(priority)
        if counts and priority.default_number is None:
            draft.set("default_priority", next(iter(counts)))
        order = [*_by_priority(draft, priority, counts.keys()), *order]
    draft.set("order", order)


def prevent_overtaking(draft: Draft) -> None:
    """Ignore the former poller's retry time, because later rows of a key would overtake a row that waits for it."""
    due_column = draft.column_of("run_at")
    if due_column and words.RETRY_TIME.search(words.plain(due_column.name)):
        draft.remove("run_at")
        draft.unused_columns[due_column.name] = due_column
        draft.notes.append(
            f"{due_column.name} seems to be only for retries. The relay ignores it, and sends postponed rows at once, "
            "so that each key keeps its order."
        )
    elif "run_at" in draft.keys:
        draft.ask("run_at", "May later events of a key overtake one that is not due yet? If not, remove run_at.")


def _write_order(draft: Draft) -> list[Any]:
    settings = {name: draft.keys.get(name) for name in ("id", "key")}
    # Sort by the column itself, because an expression that converts it to a timestamp cannot use an index.
    for name in ("run_at", "created_at"):
        column = draft.column_of(name)
        settings[name] = column.name if column else draft.keys.get(name)
    options = TableOptions.model_validate(settings | {"done": "delete"})
    # An outbox's due time usually only delays retries, so a sequence column alone gives the better order.
    counters = find_counters(draft.definition, options)
    if draft.is_outbox and counters:
        return counters[:1]
    if not (counters or options.run_at) and _has_uuid7_ids(draft):
        return list(draft.id_columns)
    return [
        source if isinstance(source, str) else sql(source.sql)
        for source in find_write_order(draft.definition, options).order
    ]


def _has_uuid7_ids(draft: Draft) -> bool:
    """Return whether the ids are UUIDv7 values.

    They record the time of the write, whereas a creation time usually records the start of the transaction.
    """
    column = draft.column_of("id") if len(draft.id_columns) == 1 else None
    return column is not None and column.type == "uuid" and draft.sample.has_only_uuid7(column)


def _due_order(draft: Draft) -> list[Any]:
    key = "run_at"
    if "run_at" not in draft.keys and (len(draft.id_columns) > 1 or _has_random_id(draft)):
        key = "created_at"
    column = draft.column_of(key)
    sort_key = column.name if column else draft.keys.get(key)
    order = [sort_key] if sort_key else []
    return order + [name for name in draft.id_columns if name not in order]


def _has_random_id(draft: Draft) -> bool:
    column = draft.definition.columns.get(draft.id_columns[0])
    return column is not None and column.type not in NUMBERS


def _by_priority(draft: Draft, priority: Column, numbers: Collection[int]) -> list[str]:
    """Return the entry of `order` for the priority; none if nothing hints at its direction."""
    name = priority.name
    # For each index on the priority, list the DESC flags of the priority column and of the columns after it.
    index_directions = [
        index.descending[index.columns.index(name) :] for index in draft.definition.indexes if name in index.columns
    ]
    high_first = _high_ran_first(draft, priority)
    # An index can be scanned backwards, so DESC on the priority is evidence only if the next column is not DESC too.
    has_descending_index = any(directions[:2] in ([True], [True, False]) for directions in index_directions)
    if high_first is None and has_descending_index:
        high_first = True
    if high_first is not None:
        return [f"-{name}" if high_first else name]
    if any(directions[:2] == [False, False] for directions in index_directions):
        draft.hint("order", f'Do low numbers run first, as an index suggests? If high ones do, write "-{name}".')
        return [name]
    default = priority.default_number or 0
    # A default such as 100 leaves room for urgent jobs below it.
    if numbers and 0 <= min(numbers) < default and max(numbers) <= default:
        draft.hint("order", f'Do low numbers run first, as the default suggests? If high ones do, write "-{name}".')
        return [name]
    draft.hint(
        "priority",
        f'Do high or low numbers run first? Begin order with "-{name}" or with "{name}". Until then, jobs move '
        "without regard to it.",
    )
    return []


def _high_ran_first(draft: Draft, priority: Column) -> bool | None:
    """Return whether sampled jobs with higher priority numbers ran first; None if the sample is inconclusive."""
    times = [column for column in draft.definition.columns.values() if column.type in TIME_LIKE_TYPES]
    queued_at = next(
        (column for column in map(draft.column_of, ("run_at", "created_at")) if column and column.not_null), None
    )
    queued_at = queued_at or draft.column_of("created_at")
    run_time_columns = [
        column for meaning in ("running", "done") for column in times if words.meaning_of_mark(column.name) == meaning
    ]
    if queued_at is None:
        return None
    # A retry runs late whatever its priority, so only first runs are compared.
    attempts = draft.column_of("attempts")
    first_runs = [condition("is_first_run", attempts)] if attempts else []
    for ran_at in run_time_columns:
        high_first_count, low_first_count = draft.sample.overtakers(priority, queued_at, ran_at, *first_runs)
        minority, majority = sorted((high_first_count, low_first_count))
        if majority >= MIN_OVERTAKERS and majority >= CLEAR_MAJORITY * minority:
            return high_first_count > low_first_count
    return None
