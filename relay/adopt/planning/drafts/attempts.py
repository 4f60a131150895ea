"""Drafts the settings for a job's attempt count and attempt limit."""

import re

from psycopg.sql import Composable

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.planning.drafts.draft import Draft, sql


def draft_attempts(draft: Draft) -> None:
    """Add `attempts` and `max_attempts` to `draft`, and exclude the jobs that have exhausted their attempts."""
    counters = draft.matching(words.ATTEMPTS, NUMBERS)
    initial_values = {column.name: _initial_value(draft, column) for column in counters}
    up_counters = [column for column in counters if not initial_values[column.name] and column.default in (None, "0")]
    down_counters = [
        *draft.matching(words.ATTEMPTS_LEFT, NUMBERS),
        *(column for column in counters if (initial_values[column.name] or 0) > 1),
    ]
    if attempts := next(draft.mark_used(up_counters), None):
        _draft_up_counter(draft, attempts, is_clear=initial_values[attempts.name] == 0)
    elif remaining_column := next(draft.mark_used(down_counters), None):
        _draft_down_counter(draft, remaining_column)


def _initial_value(draft: Draft, counter: Column) -> int | None:
    """Return the counter's value for a job that has never failed; None if that value cannot be inferred."""
    no_error_conditions = [condition("no_error", column) for column in draft.matching(words.ERROR)[:1]]
    values = draft.sample.numbers(counter, *no_error_conditions, *_in_states(draft, "waiting"))
    default = int(counter.default) if counter.default and counter.default.isdecimal() else None
    most_common_value = next(iter(values), None)
    # A high value can mean an exhausted job whose counter counts up, or a new job whose counter counts down. Without an
    # error column, the sample cannot distinguish the two.
    has_limit_column = bool(draft.matching(words.MAX_ATTEMPTS, NUMBERS))
    may_count_up = default == 0 or not _counts_retries(counter) or has_limit_column
    may_be_exhausted = may_count_up and not no_error_conditions
    if most_common_value is None:
        return default
    if most_common_value <= 1:
        # Some workers increment the counter when an attempt starts, so a sampled value of 1 also suggests a start at 0.
        return 0 if default is None else default
    if most_common_value == max(values) and not may_be_exhausted:
        return most_common_value
    return default or None


def _in_states(draft: Draft, key: str) -> list[Composable]:
    """Return the condition that a row is in one of the states of the setting `key`; empty if it lists no states."""
    state = draft.column_of("state")
    states = draft.keys.get(key)
    if state and states and isinstance(states, list):
        return [condition("is_among", state, values=states)]
    return []


def _counts_retries(column: Column) -> bool:
    return "retr" in column.name.lower()


def _draft_up_counter(draft: Draft, attempts: Column, *, is_clear: bool) -> None:
    limit_column = draft.take(words.MAX_ATTEMPTS, NUMBERS)
    question = f"Does {attempts.name} count up from 0? If it counts down, give it as max_attempts instead."
    draft.propose("attempts", attempts.name, None if is_clear or limit_column else question)
    attempts_sql = attempts.quoted if attempts.not_null else f"coalesce({attempts.quoted}, 0)"
    index_predicates = [
        index.predicate
        for index in draft.definition.indexes
        if index.predicate and attempts.name in names_in(index.predicate)
    ]
    if index_predicates:
        draft.add_condition(index_predicates[0], "Does this index predicate select the waiting rows?")
    if limit_column is None:
        _draft_implicit_limit(draft, attempts, index_predicates)
        if not (index_predicates or "failed" in draft.keys or draft.is_bridge):
            draft.notes.append(
                f"Do permanently failed jobs stay in the table? Then add {attempts_sql} < N to where, or they run "
                "again."
            )
        return
    draft.set("max_attempts", limit_column.name)
    if _counts_retries(limit_column):
        question = f"Does a job get a first attempt, and then {limit_column.name} more?"
        draft.propose("max_attempts", sql(f"{limit_column.quoted} + 1"), question)
    if not index_predicates:
        # A job whose count equals a retry limit may still be waiting for its last retry. Include it only if a failed
        # state distinguishes it from an exhausted job.
        operator = "<=" if _counts_retries(limit_column) and "failed" in draft.keys else "<"
        # Every job gets a first attempt. A limit of 0 or -1 means either no retries or no limit.
        test = f"{attempts_sql} = 0 or {attempts_sql} {operator} {limit_column.quoted}"
        draft.add_condition(test if limit_column.not_null else f"({test}) is not false")
    if draft.keys.keys().isdisjoint(("failed", "state", "empty")):
        draft.set("failed", sql(f"{attempts_sql} > 0 and {attempts_sql} >= {limit_column.quoted}"))


def _draft_implicit_limit(draft: Draft, attempts: Column, index_predicates: list[str]) -> None:
    """Infer `max_attempts` without a column: from an index predicate, or from a count that all failed jobs share."""
    predicate = index_predicates[0] if index_predicates else ""
    if match := re.search(rf"(?<!\w){re.escape(attempts.quoted)} (<=?) (\d+)", predicate):
        limit = int(match[2])
        if match[1] == "<=":
            limit += 1
        evidence = "as an index suggests"
    elif failed_conditions := _in_states(draft, "failed"):
        counts = draft.sample.numbers(attempts, *failed_conditions)
        if len(counts) != 1:
            return
        limit = next(iter(counts))
        evidence = "like the failed ones"
    else:
        return
    if limit > 0:
        draft.propose("max_attempts", sql(str(limit)), f"Is every job limited to {limit} attempts, {evidence}?")


def _draft_down_counter(draft: Draft, remaining_column: Column) -> None:
    """Draft a counter of remaining attempts. The same settings also work if the column is really a fixed limit."""
    unit = "retries" if _counts_retries(remaining_column) else "attempts"
    is_clear = words.ATTEMPTS_LEFT.search(words.plain(remaining_column.name))
    question = (
        None
        if is_clear
        else f"Does {remaining_column.name} count the {unit} that a job has left? It does not start at 0."
    )
    draft.propose(
        "max_attempts",
        sql(f"{remaining_column.quoted} + 1") if _counts_retries(remaining_column) else remaining_column.name,
        question,
    )
    if "failed" not in draft.keys:
        test = f"{remaining_column.quoted} > 0"
        question = f"Has a row failed permanently once {remaining_column.name} is 0? Such rows are skipped."
        draft.add_condition(test if remaining_column.not_null else f"({test}) is not false", question)
