"""The part of a draft that says which rows of a table wait, and what becomes of a moved job's row."""

from __future__ import annotations

import re
from typing import Any, Final

from relay.adopt.own_table import vocabulary as words
from relay.adopt.own_table.catalog import Column
from relay.adopt.own_table.checks import NUMBERS, TIMES
from relay.adopt.own_table.draft import MOMENTS, TEXTS, Draft, quoted, sql
from relay.adopt.own_table.options import NOW
from relay.adopt.sql_text import names_in, strings_in

_SELECTING: Final = frozenset(("state", "empty", "where", "locked_until"))
"""The keys that say which rows wait."""


def draft_waiting(draft: Draft) -> None:
    """Add the keys about times, attempts and states to `draft`, and notes on what else may make a row stay."""
    _times(draft)
    done = _state(draft)
    _permits(draft)
    done = _marks(draft, done)
    _attempts(draft)
    if not _SELECTING & draft.keys.keys():
        _by_index(draft)
    _rows_apart(draft)
    if done:
        draft.set("done", done, "what your workers write after a success")
    else:
        draft.set("done", "delete", "no column seems to mark a finished job")
    _doubts(draft, has_end=bool(done))


def _doubts(draft: Draft, *, has_end: bool) -> None:
    """Note what the draft does not know about which rows wait."""
    if not has_end and "state" not in draft.keys:
        draft.notes.append(
            "No column seems to mark a finished job. If your workers keep such rows, or track their progress in "
            "another table, leave those rows out with where. Otherwise they move, and run again."
        )
    if "run_at" not in draft.keys:
        draft.notes.append(
            "No column seems to say when a job is due, so a delayed job would move at once. If its payload has that "
            "time, give run_at as SQL."
        )
    if unclear := [one.name for one in draft.free.values() if _may_select(draft, one)]:
        draft.notes.append(f"If {' or '.join(unclear)} says whether or when a job may run, use it in where or run_at.")


def _may_select(draft: Draft, column: Column) -> bool:
    name = words.plain(column.name)
    if words.meaning_of_mark(name):
        return "state" not in draft.keys
    if words.LAST_CHANGE.search(name) or name in words.KIND:
        return False
    is_time = column.type in (*TIMES, "date") or (column.type in MOMENTS and name.endswith(("at", "time", "until")))
    return bool(is_time or column.type == "boolean" or column.labels or words.CONDITION.search(name))


def _times(draft: Draft) -> None:
    if lease := draft.take(words.LOCKED_UNTIL, MOMENTS):
        draft.set_time("locked_until", lease)
    due = draft.matching(words.RUN_AT, MOMENTS) or [
        one
        for one in draft.matching(words.LIKE_RUN_AT, MOMENTS)
        if one.type in TIMES or draft.sample.largest(one) > 1e9
    ]
    if due := list(draft.taken([one for one in due if one.type == due[0].type])):
        draft.set_time("run_at", due[0])
        if not due[0].not_null:
            draft.guesses["run_at"] += "; a row in which it is null is due"
    if len(due) > 1 and due[0].type in TIMES:
        draft.set("run_at", sql(f"greatest({', '.join(one.quoted for one in due)})"), "a job waits for each of these")
    if created := draft.take(words.CREATED_AT, MOMENTS):
        draft.set_time("created_at", created)


def _state(draft: Draft) -> dict[str, Any]:
    """Draft the state's column and values. Returns the change that marks a job as done, if one is known."""
    known = {one.name: _known_states(draft, one) for one in draft.matching(words.STATE, (*TEXTS, *NUMBERS))}
    if not known:
        return {}
    # An address has a state too, so the values decide between several columns.
    column = draft.free.pop(max(known, key=lambda name: any(map(words.meaning_of_state, known[name]))))
    states = known[column.name]
    meanings = {state: words.meaning_of_state(state) for state in states}
    default = next(iter(_constants(column, column.default or "")), None)
    # A new row waits, unless its state says otherwise, or other states say that they wait.
    if default is not None and meanings.get(default) is None and "waiting" not in meanings.values():
        meanings[default] = "waiting"
    if "run_at" in draft.keys:
        meanings = {state: "waiting" if meaning == "later" else meaning for state, meaning in meanings.items()}

    def having(*wanted: str | None) -> list[Any]:
        return [int(one) if column.type in NUMBERS else one for one, meaning in meanings.items() if meaning in wanted]

    draft.set("state", column.name)
    unclear = ", ".join(map(str, having(None, "later")))
    guess = "only these rows move" if having("waiting") else "the plan cannot tell which states wait: list them"
    draft.set("waiting", having("waiting"), guess + (f"; rows in these states stay: {unclear}" if unclear else ""))
    for key in ("running", "failed"):
        if having(key):
            draft.set(key, having(key), "by their names" if key == "running" else "these are given up, not retried")
    return {column.name: having("done")[0]} if having("done") else {}


def _known_states(draft: Draft, column: Column) -> list[str]:
    """Return the states that the column's type, constraints, indexes and rows name."""
    definition = draft.definition
    texts = [one.sql for one in definition.checks if one.columns == [column.name]]
    texts += [
        one.predicate for one in definition.indexes if one.predicate and _columns(draft, one.predicate) == {column.name}
    ]
    named = [state for text in texts for state in _constants(column, text)]
    return list(
        dict.fromkeys(
            [*column.labels, *named, *draft.sample.frequent(column), *_constants(column, column.default or "")]
        )
    )


def _constants(column: Column, text: str) -> list[str]:
    return re.findall(r"-?\b\d+\b", text) if column.type in NUMBERS else strings_in(text)


def _columns(draft: Draft, text: str) -> set[str]:
    return names_in(text) & draft.definition.columns.keys()


def _permits(draft: Draft) -> None:
    """Draft the flags that must be true, such as `enabled`."""
    for flag in draft.matching(words.PERMITS, ("boolean",)):
        # `active` may also mean running, unless a new row has it.
        if "active" not in flag.name.lower() or flag.default == "true":
            _add_condition(draft, draft.free.pop(flag.name).quoted)


def _rows_apart(draft: Draft) -> None:
    """Leave out the rows whose queue or key says that they are no waiting jobs, such as a queue named `failed`."""
    keys = [draft.definition.columns[name] for name in draft.id_columns[1:]]
    for column in (*draft.matching(words.QUEUE, TEXTS)[:1], *(one for one in keys if one.type in TEXTS)):
        for value in draft.sample.among(column, words.NO_JOBS):
            _add_condition(draft, f"{column.quoted} {'<>' if column.not_null else 'is distinct from'} {quoted(value)}")


def _meaning(draft: Draft, column: Column) -> str | None:
    """Return the key of `STATES` for what a column says by being set; None if it is no such column."""
    name = words.plain(column.name)
    if words.SCHEDULE.search(name):
        return "withheld"
    # A queue delivers a job to a worker, and again if that worker does not delete it in time.
    if name.startswith("delivered") and draft.matching(("queue", "queuename")):
        return "running"
    can_be_unset = not column.not_null or _blank(column) is not None
    return words.meaning_of_mark(name) if can_be_unset else None


def _marks(draft: Draft, done: dict[str, Any]) -> dict[str, Any]:
    """Draft the columns that say something by being set, such as `published_at`. Returns `done` with their changes."""
    has_state, has_lease = "state" in draft.keys, "locked_until" in draft.keys
    marks = [(one, meaning) for one in draft.free.values() if (meaning := _meaning(draft, one))]
    unset: dict[str, list[Column]] = {}
    for column, meaning in marks:
        if meaning == "done" and (done or not has_state) and (value := _set_value(draft, column)) is not None:
            done = {**done, column.name: value}
            del draft.free[column.name]
        # Beside a state or a lease, the mark of an earlier attempt may stay on a job that waits again.
        if meaning == "withheld" or not (has_state or (has_lease and meaning == "running")):
            draft.free.pop(column.name, None)
            unset.setdefault(meaning, []).append(column)
    columns = [one for group in unset.values() for one in group]
    if empty := [one.name for one in columns if _blank(one) is None]:
        draft.set("empty", empty, "only rows in which these are null move")
    for column in columns:
        if column.name not in empty:
            _add_condition(draft, _is_unset(column))
    for key, later in (("running", ("done", "failed", "withheld")), ("failed", ("done",))):
        if key in unset:
            tests = [_is_set(unset[key][0]), *(_is_unset(one) for end in later for one in unset.get(end, ()))]
            draft.set(key, sql(" and ".join(tests)))
    return done


def _set_value(draft: Draft, column: Column) -> Any:
    if column.type in TIMES:
        draft.need_time_zone(column)
        return NOW
    if column.type in NUMBERS and words.meaning_of_state(words.plain(column.name).removeprefix("is")):
        largest = draft.sample.largest(column)
        if column.type == "smallint" or largest == 1 or (not largest and column.default == "0"):
            return 1
    if column.type in MOMENTS:
        factor = " * 1000" if draft.sample.largest(column) > 1e11 else ""
        return sql(f"extract(epoch from now()){factor}")
    return True if column.type == "boolean" else None


def _blank(column: Column) -> str | None:
    """Return the SQL of the value that a mark has until it is set; None if that is null."""
    if column.type == "boolean":
        return "false"
    if column.type in NUMBERS:
        return "0" if column.default == "0" or words.SCHEDULE.search(words.plain(column.name)) else None
    return next(map(quoted, strings_in(column.default or "")), None) if column.type in TEXTS else None


def _is_set(column: Column) -> str:
    if column.type == "boolean":
        return f"{column.quoted} is true"
    return f"{column.quoted} <> {blank}" if (blank := _blank(column)) else f"{column.quoted} is not null"


def _is_unset(column: Column) -> str:
    if (blank := _blank(column)) is None:
        return f"{column.quoted} is null"
    if column.type == "boolean":
        return f"not {column.quoted}" if column.not_null else f"{column.quoted} is not true"
    return f"{column.quoted} = {blank}" if column.not_null else f"coalesce({column.quoted}, {blank}) = {blank}"


def _attempts(draft: Draft) -> None:
    # A number that does not start at 0 is a limit, or counts down.
    counts = (one for one in draft.matching(words.ATTEMPTS, NUMBERS) if one.default in (None, "0"))
    if (attempts := next(draft.taken(counts), None)) is None:
        return
    draft.set("attempts", attempts.name)
    used = attempts.quoted if attempts.not_null else f"coalesce({attempts.quoted}, 0)"
    limits = [one.predicate for one in draft.definition.indexes if attempts.name in names_in(one.predicate or "")]
    if most := draft.set_column("max_attempts", words.MAX_ATTEMPTS, NUMBERS):
        counts_retries = "retr" in most.name.lower()
        if counts_retries:
            draft.set("max_attempts", sql(f"{most.quoted} + 1"), "the first attempt is no retry")
        # The last retry still waits, unless only the count says that a job is given up.
        test = f"{used} {'<=' if counts_retries and 'failed' in draft.keys else '<'} {most.quoted}"
        _add_condition(draft, limits[0] if limits else test if most.not_null else f"({test}) is not false")
        if "failed" not in draft.keys and not {"state", "empty"} & draft.keys.keys():
            draft.set("failed", sql(f"{used} >= {most.quoted}"), "no state says that a job is given up")
    elif limits:
        _add_condition(draft, limits[0])
    elif "failed" not in draft.keys:
        draft.notes.append(
            f"If your workers give a job up after some attempts, add {used} < N to where. "
            "Otherwise such jobs move, and run again."
        )


def _by_index(draft: Draft) -> None:
    """Take the condition of a partial index for that of waiting jobs, which is what such an index is usually for."""
    for index in draft.definition.indexes:
        if index.predicate and not index.is_unique:
            draft.set("where", index.predicate, "the condition of an index; only these rows move")
            draft.take_all(lambda one: one.name in names_in(draft.keys["where"]))
            return


def _add_condition(draft: Draft, condition: str | None) -> None:
    conditions = list(filter(None, [draft.keys.get("where"), condition]))
    text = " and ".join(f"({one})" if len(conditions) > 1 and "or" in names_in(one) else one for one in conditions)
    draft.set("where", text, "only rows that meet this move")
