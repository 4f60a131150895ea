"""The part of a draft that says how many attempts a job has had, and how many it may have."""

from __future__ import annotations

import re

from psycopg.sql import Composable

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.planning.drafts.draft import Draft, sql


def draft_attempts(draft: Draft) -> None:
    """Add the keys `attempts` and `max_attempts` to `draft`, and leave out the jobs that have used theirs up."""
    counters = draft.matching(words.ATTEMPTS, NUMBERS)
    starts = {one.name: _start(draft, one) for one in counters}
    rising = [one for one in counters if not starts[one.name] and one.default in (None, "0")]
    falling = [*draft.matching(words.ATTEMPTS_LEFT, NUMBERS), *(one for one in counters if (starts[one.name] or 0) > 1)]
    if attempts := next(draft.taken(rising), None):
        _counting_up(draft, attempts, is_clear=starts[attempts.name] == 0)
    elif left := next(draft.taken(falling), None):
        _counting_down(draft, left)


def _start(draft: Draft, counter: Column) -> int | None:
    """Return a counter's value in a job that has never failed; None if nothing shows it."""
    errors = [condition("no_error", one) for one in draft.matching(words.ERROR)[:1]]
    values = draft.sample.numbers(counter, *errors, *_in_states(draft, "waiting"))
    default = int(counter.default) if counter.default and counter.default.isdecimal() else None
    usual = next(iter(values), None)
    # Without an error to tell them apart, the jobs that have used up their attempts look like new ones that count down.
    may_be_used_up = not errors and (
        default == 0 or not _counts_retries(counter) or draft.matching(words.MAX_ATTEMPTS, NUMBERS)
    )
    if usual is not None and usual > 1:
        return usual if usual == max(values) and not may_be_used_up else default or None
    # Some workers count an attempt when they begin it.
    return 0 if default is None and usual is not None else default


def _in_states(draft: Draft, key: str) -> list[Composable]:
    """Return the condition that a row has one of the states of a key, if the key lists any."""
    state, states = draft.column_of("state"), draft.keys.get(key)
    return [condition("is_among", state, values=states)] if state and states and isinstance(states, list) else []


def _counts_retries(column: Column) -> bool:
    return "retr" in column.name.lower()


def _counting_up(draft: Draft, attempts: Column, *, is_clear: bool) -> None:
    most = draft.take(words.MAX_ATTEMPTS, NUMBERS)
    question = f"Does {attempts.name} count up from 0? If it counts down, give it as max_attempts instead."
    draft.set("attempts", attempts.name, None if is_clear or most else question)
    used = attempts.quoted if attempts.not_null else f"coalesce({attempts.quoted}, 0)"
    limits = [
        one.predicate for one in draft.definition.indexes if one.predicate and attempts.name in names_in(one.predicate)
    ]
    if limits:
        draft.add_condition(limits[0], "Is the condition of the index that of the waiting jobs?")
    if most is None:
        _hidden_limit(draft, attempts, limits)
        if not limits and "failed" not in draft.keys:
            draft.notes.append(
                f"Do permanently failed jobs stay in the table? Then add {used} < N to where, or they run again."
            )
        return
    draft.set("max_attempts", most.name)
    if _counts_retries(most):
        question = f"Does a job get a first attempt, and then {most.name} more?"
        draft.set("max_attempts", sql(f"{most.quoted} + 1"), question)
    if not limits:
        # The last retry still waits, unless only the count says that a job is given up.
        test = f"{used} {'<=' if _counts_retries(most) and 'failed' in draft.keys else '<'} {most.quoted}"
        draft.add_condition(test if most.not_null else f"({test}) is not false")
    if not {"failed", "state", "empty"} & draft.keys.keys():
        draft.set("failed", sql(f"{used} >= {most.quoted}"))


def _hidden_limit(draft: Draft, attempts: Column, limits: list[str]) -> None:
    """Draft a limit that no column has, if an index names it, or the jobs that were given up agree on it."""
    if limits and (found := re.search(rf"(?<!\w){re.escape(attempts.quoted)} <(=?) (\d+)", limits[0])):
        most, source = int(found[2]) + bool(found[1]), "as an index suggests"
    elif (failed := _in_states(draft, "failed")) and len(counts := draft.sample.numbers(attempts, *failed)) == 1:
        most, source = next(iter(counts)), "like the failed ones"
    else:
        return
    if most > 0:
        draft.set("max_attempts", sql(str(most)), f"Is every job limited to {most} attempts, {source}?")


def _counting_down(draft: Draft, left: Column) -> None:
    """Draft a counter of what a job has left. A column with a fixed limit gets the same keys, which fit it too."""
    what = "retries" if _counts_retries(left) else "attempts"
    is_clear = words.ATTEMPTS_LEFT.search(words.plain(left.name))
    question = None if is_clear else f"Does {left.name} count the {what} that a job has left? It does not start at 0."
    draft.set("max_attempts", sql(f"{left.quoted} + 1") if _counts_retries(left) else left.name, question)
    if "failed" not in draft.keys:
        test = f"{left.quoted} > 0"
        question = f"Has a job failed permanently once {left.name} is 0? Such rows stay."
        draft.add_condition(test if left.not_null else f"({test}) is not false", question)
