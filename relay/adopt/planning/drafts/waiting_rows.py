"""The part of a draft that says which rows of a table wait, and what becomes of a moved job's row."""

from __future__ import annotations

import re
from typing import Any, Final

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS, TIMES
from relay.adopt.libraries.custom_table.fragments import ZONED
from relay.adopt.libraries.custom_table.options import NOW
from relay.adopt.libraries.custom_table.versions import next_version, version_columns
from relay.adopt.libraries.sql_text import names_in, strings_in
from relay.adopt.planning.discovery import sign_of_results
from relay.adopt.planning.drafts.attempts import draft_attempts
from relay.adopt.planning.drafts.draft import EPOCH_S, MOMENTS, TEXTS, Draft, quoted, sql

_SELECTING: Final = frozenset(("state", "empty", "where", "locked_until"))
"""The keys that say which rows wait."""


def draft_waiting(draft: Draft) -> None:
    """Add the keys about times, attempts and states to `draft`, and notes on what else may make a row stay."""
    _times(draft)
    done = _state(draft)
    _permits(draft)
    done = _marks(draft, done)
    draft_attempts(draft)
    if not _SELECTING & draft.keys.keys():
        _by_index(draft)
    _rows_apart(draft)
    draft.set("done", {**done, **_versions(draft)} if done else "delete")
    if not done and "state" in draft.keys:
        draft.ask("done", "Do your workers delete a finished job? If they keep it, give the values that they write.")
    elif not done:
        draft.ask(
            "done",
            "Do your workers delete a finished job? If they keep it, or track their progress in another table, leave "
            "such rows out with where, or they run again.",
        )
    _doubts(draft)


def _versions(draft: Draft) -> dict[str, Any]:
    """Return the changes that make a claim fail which compares the row with what the worker has read before."""
    versions = list(draft.taken(version_columns(draft.table, draft.definition)))
    for column in versions:
        if words.plain(column.name) in words.VERSION:
            draft.ask(
                "done",
                f"Is {column.name} the version of the row? If it is that of the payload, add it to headers, and set "
                "it to itself here.",
            )
    if versions or draft.is_outbox:
        return {one.name: sql(next_version(one)) for one in versions}
    # Without a counter, the time of the last change may serve as the version.
    return {one.name: _set_value(draft, one) for one in draft.taken(draft.matching(words.UPDATED_AT, TIMES))}


def _doubts(draft: Draft) -> None:
    """Note what the draft does not know about which rows wait."""
    if sign := sign_of_results(draft.definition):
        draft.notes.append(f"Is this a table of results? Every row has {sign}, so its jobs would run again.")
    if "run_at" not in draft.keys and not (draft.is_outbox or draft.is_bridge):
        draft.notes.append(
            "Can a job be delayed? No column seems to say when one is due, so it would move at once. If its payload "
            "has that time, give run_at as SQL."
        )
    if unclear := [one.name for one in draft.free.values() if _may_select(draft, one)]:
        draft.notes.append(
            f"Does {' or '.join(unclear)} say whether or when a job may run? Then use it in where or run_at."
        )


def _may_select(draft: Draft, column: Column) -> bool:
    name = words.plain(column.name)
    if words.meaning_of_mark(name):
        return "state" not in draft.keys
    if words.LAST_CHANGE.search(name) or name in words.KIND or (column.not_null and words.LIKE_KIND.search(name)):
        return False
    is_time = column.type in (*TIMES, "date") or (column.type in MOMENTS and name.endswith(("at", "time", "until")))
    return bool(is_time or column.type == "boolean" or column.labels or words.CONDITION.search(name))


def _times(draft: Draft) -> None:
    _lease(draft)
    due = draft.times(words.RUN_AT) or [
        one for one in draft.times(words.LIKE_RUN_AT) if one.type in TIMES or draft.sample.largest(one) > EPOCH_S
    ]
    if due := list(draft.taken([one for one in due if one.type == due[0].type])):
        _due_time(draft, due)
    if created := next(draft.taken(draft.times(words.CREATED_AT)), None):
        draft.set_time("created_at", created)


def _lease(draft: Draft) -> None:
    if lease := next(draft.taken(draft.times(words.LOCKED_UNTIL)), None):
        draft.set_time("locked_until", lease)
    elif (lock := next(iter(draft.matching(words.LOCK, TIMES)), None)) and not _begins_lease(draft, lock):
        draft.set_time("locked_until", draft.free.pop(lock.name))
        if lock.type != ZONED or not draft.sample.has_rows(condition("is_ahead", lock)):
            draft.ask(
                "locked_until",
                f"Is a job free once {lock.name} has passed? If workers set it to the time at which they take a job, "
                "list it in empty instead.",
            )


def _begins_lease(draft: Draft, lock: Column) -> bool:
    """Return whether a time such as `lock` seems to say since when a job runs: it is null in some rows, never ahead."""
    return draft.sample.has_rows(condition("is_null", lock)) and not draft.sample.has_rows(condition("is_ahead", lock))


def _due_time(draft: Draft, due: list[Column]) -> None:
    first = due[0]
    draft.set_time("run_at", first)
    if len(due) > 1 and first.type in TIMES:
        question = f"Do your workers wait for each of {' and '.join(one.name for one in due)}?"
        draft.set("run_at", sql(f"greatest({', '.join(one.quoted for one in due)})"), question)
    elif words.RETRY_TIME.search(words.plain(first.name)) and not draft.is_bridge:
        draft.ask(
            "run_at",
            f"Do your workers wait for {first.name} before a job's first attempt too? If they read it only for "
            'retries, a delay hides no new job from them, and few jobs move: set head_start_by = "condition".',
        )
    elif words.plain(first.name) not in words.RUN_AT:
        draft.ask("run_at", f"Do your workers leave a job alone until {first.name}?")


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

    # Only an enum or a constraint shows that there are no further states.
    is_complete = bool(column.labels) or any(
        one.columns == [column.name] and _constants(column, one.sql) for one in draft.definition.checks
    )
    is_clear = len(known) == 1 or sum(any(map(words.meaning_of_state, one)) for one in known.values()) == 1
    draft.set("state", column.name, None if is_clear else f"Is a job's state in {column.name}?")
    draft.set("waiting", having("waiting"), _waiting_question(having("waiting"), having(None, "later"), is_complete))
    if having("running"):
        draft.set("running", having("running"))
    if failed := having("failed"):
        draft.set("failed", failed, _failed_question(draft, column, failed))
    if not (done := having("done")):
        return {}
    if len(done) > 1:
        draft.ask("done", f"Which of {', '.join(done)} do your workers write after a success?")
    return {column.name: done[0]}


def _waiting_question(waiting: list[Any], unclear: list[Any], is_complete: bool) -> str | None:
    stay = f" Rows in these states stay: {', '.join(map(str, unclear))}." if unclear else ""
    if not waiting:
        return f"In which states does a job wait? List them.{stay}"
    return None if is_complete and not unclear else f"Do jobs wait in any other state?{stay}"


def _failed_question(draft: Draft, state: Column, failed: list[Any]) -> str | None:
    if not (unclear := [one for one in failed if words.plain(one) in words.MAY_BE_RETRIED]):
        return None
    used, most = (draft.matching(names, NUMBERS)[:1] for names in (words.ATTEMPTS, words.MAX_ATTEMPTS))
    rows = condition("is_among", state, values=unclear)
    has_count = used and most and draft.sample.has_rows(rows)
    if has_count and not draft.sample.has_rows(rows, condition("is_below", *used, *most)):
        return None
    return "Have these jobs failed permanently? If your workers retry them, move the state to waiting."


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
            draft.add_condition(draft.free.pop(flag.name).quoted, f"Does a job run only if {flag.name} is true?")


def _rows_apart(draft: Draft) -> None:
    """Leave out the rows whose queue or key says that they are no waiting jobs, such as a queue named `failed`."""
    keys = [draft.definition.columns[name] for name in draft.id_columns[1:]]
    for column in (*draft.matching(words.QUEUE, TEXTS)[:1], *(one for one in keys if one.type in TEXTS)):
        for value in draft.sample.among(column, words.NO_JOBS):
            other = f"{column.quoted} {'<>' if column.not_null else 'is distinct from'} {quoted(value)}"
            draft.add_condition(other, f"Should the rows stay whose {column.name} is {value}?")


def _meaning(draft: Draft, column: Column) -> str | None:
    """Return the key of `STATES` for what a column says by being set; None if it is no such column."""
    name = words.plain(column.name)
    if words.SCHEDULE.search(name):
        return "withheld"
    if words.LOCK.search(name) and column.type in TIMES:
        return "running"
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
            if not has_state and not _is_in_use(draft, column):
                draft.ask("done", f"Do your workers set {column.name} after a success, and only then?")
            del draft.free[column.name]
        # Beside a state or a lease, the mark of an earlier attempt may stay on a job that waits again.
        if meaning == "withheld" or not (has_state or (has_lease and meaning == "running")):
            draft.free.pop(column.name, None)
            unset.setdefault(meaning, []).append(column)
    columns = [one for group in unset.values() for one in group]
    if empty := [one.name for one in columns if _blank(one) is None]:
        draft.set("empty", empty)
    for column in columns:
        if column.name not in empty:
            draft.add_condition(_is_unset(column))
    if doubtful := [*unset.get("running", ()), *unset.get("failed", ())]:
        draft.ask(
            "empty" if any(one.name in empty for one in doubtful) else "where",
            f"Does no waiting job have {' or '.join(one.name for one in doubtful)} set, not even one that is retried? "
            "Such a job would stay.",
        )
    for key, later in (("running", ("done", "failed", "withheld")), ("failed", ("done",))):
        if key in unset:
            tests = [_is_set(unset[key][0]), *(_is_unset(one) for end in later for one in unset.get(end, ()))]
            draft.set(key, sql(" and ".join(tests)))
    return done


def _is_in_use(draft: Draft, mark: Column) -> bool:
    """Return whether the rows or a partial index show that workers set a mark."""
    if any(mark.name in names_in(one.predicate or "") for one in draft.definition.indexes):
        return True
    values = draft.sample.spread(mark).values
    return values > (0 if _blank(mark) is None else 1)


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


def _by_index(draft: Draft) -> None:
    """Take the condition of a partial index for that of waiting jobs, which is what such an index is usually for."""
    for index in draft.definition.indexes:
        if index.predicate and not index.is_unique:
            draft.set("where", index.predicate, "Is this condition of an index that of the waiting jobs?")
            draft.take_all(lambda one: one.name in names_in(draft.keys["where"]))
            return
