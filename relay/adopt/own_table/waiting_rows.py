"""The part of a draft that says which rows of a table wait, and what becomes of a moved job's row."""

from __future__ import annotations

import re
from typing import Any

from relay.adopt.own_table import vocabulary as words
from relay.adopt.own_table.catalog import Column
from relay.adopt.own_table.checks import NUMBERS, TIMES
from relay.adopt.own_table.draft import MOMENTS, TEXTS, Draft, sql
from relay.adopt.own_table.options import NOW
from relay.adopt.sql_text import names_in, strings_in


def draft_waiting(draft: Draft) -> None:
    """Add the keys about times, attempts and states to `draft`."""
    _times(draft)
    done = _state(draft)
    done = _marks(draft, done)
    _attempts(draft)
    if not {"state", "empty", "where", "locked_until"} & draft.keys.keys():
        _by_index(draft)
    if done:
        draft.set("done", done, "what your workers write after a success")
    elif {"state", "empty"} & draft.keys.keys():
        draft.set("done", "delete", "no column seems to mark a finished job")
    else:
        draft.set("done", "delete", "nothing marks a finished job; if your workers keep those, exclude them with where")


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
    if len(due) > 1 and due[0].type in TIMES:
        draft.set("run_at", sql(f"greatest({', '.join(one.quoted for one in due)})"), "a job waits for each of these")
    if created := draft.take(words.CREATED_AT, MOMENTS):
        draft.set_time("created_at", created)


def _state(draft: Draft) -> dict[str, Any]:
    """Draft the state's column and values. Returns the change that marks a job as done, if one is known."""
    column = draft.take(words.STATE, (*TEXTS, *NUMBERS))
    if column is None:
        return {}
    states = _known_states(draft, column)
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


def _marks(draft: Draft, done: dict[str, Any]) -> dict[str, Any]:
    """Draft the columns that say something by being set, such as `published_at`. Returns `done` with their changes."""
    has_state, has_lease = "state" in draft.keys, "locked_until" in draft.keys
    marks = {
        one.name: meaning
        for one in draft.free.values()
        if (meaning := words.meaning_of_mark(one.name)) and (one.type == "boolean" or not one.not_null)
    }
    unset: dict[str, list[Column]] = {}
    for name, meaning in marks.items():
        column = draft.definition.columns[name]
        if meaning == "done" and (done or not has_state) and (value := _set_value(draft, column)) is not None:
            done = {**done, name: value}
            del draft.free[name]
        # Beside a state or a lease, the mark of an earlier attempt may stay on a job that waits again.
        if meaning == "cancelled" or not (has_state or (has_lease and meaning == "running")):
            draft.free.pop(name, None)
            unset.setdefault(meaning, []).append(column)
    columns = [one for group in unset.values() for one in group]
    if empty := [one.name for one in columns if one.type != "boolean"]:
        draft.set("empty", empty, "only rows in which these are null move")
    for flag in (one for one in columns if one.type == "boolean"):
        _add_condition(draft, f"not {flag.quoted}" if flag.not_null else f"{flag.quoted} is not true")
    for key, later in (("running", ("done", "failed", "cancelled")), ("failed", ("done",))):
        if key in unset:
            tests = [_is_set(unset[key][0]), *(f"not ({_is_set(one)})" for end in later for one in unset.get(end, ()))]
            draft.set(key, sql(" and ".join(tests)))
    return done


def _set_value(draft: Draft, column: Column) -> Any:
    if column.type in TIMES:
        draft.need_time_zone(column)
        return NOW
    if column.type in MOMENTS:
        factor = " * 1000" if draft.sample.largest(column) > 1e11 else ""
        return sql(f"extract(epoch from now()){factor}")
    return True if column.type == "boolean" else None


def _is_set(column: Column) -> str:
    return f"{column.quoted} is true" if column.type == "boolean" else f"{column.quoted} is not null"


def _attempts(draft: Draft) -> None:
    attempts = draft.set_column("attempts", words.ATTEMPTS, NUMBERS)
    if attempts is None:
        return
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
            f'If your workers give a job up after some attempts, add where = "{attempts.quoted} < N". '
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
