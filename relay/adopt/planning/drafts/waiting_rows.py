"""Drafts the settings that select a table's waiting rows, and `done`, which marks a moved job as finished.

Tables record a job's progress in three ways: in a *state* column such as `status`, in a *lease* such as `locked_until`,
or in *markers*. A marker is a column such as `published_at` or `is_failed`, which indicates a state by being set. Each
step marks the columns that it recognizes as used, so the order of the steps matters.
"""

import re
from typing import Any, Final

from psycopg.sql import SQL

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS, TIMES
from relay.adopt.libraries.custom_table.fragments import ZONED, raw
from relay.adopt.libraries.custom_table.options import NOW, Expression
from relay.adopt.libraries.custom_table.versions import next_version, version_columns
from relay.adopt.libraries.sql_text import conjunction, names_in, quoted, strings_in, terms_of
from relay.adopt.planning.discovery import result_only_column
from relay.adopt.planning.drafts.attempts import draft_attempts
from relay.adopt.planning.drafts.draft import EPOCH_S, TEXTS, TIME_LIKE_TYPES, Draft, sql
from relay.adopt.planning.drafts.marks import Mark, find_mark

_FILTER_SETTINGS: Final = frozenset(("state", "empty", "where", "locked_until"))
"""The settings that select the waiting rows."""


def draft_waiting(draft: Draft) -> None:
    """Add the settings for times, attempts and states to `draft`, with questions about unexplained columns."""
    _draft_times(draft)
    done_changes = _draft_state(draft)
    _draft_enabling_flags(draft)
    done_changes = _draft_markers(draft, done_changes)
    draft_attempts(draft)
    if draft.infers_mark and not (done_changes or "state" in draft.keys):
        done_changes = _draft_mark_from_rows(draft)
    if predicates := _usable_predicates(draft):
        _draft_filter_from_index(draft, predicates[0])
    _exclude_special_queues(draft)
    draft.set("done", {**done_changes, **_draft_version_changes(draft)} if done_changes else "delete")
    if not done_changes and "state" in draft.keys:
        if markers := [name for name in draft.unused_columns if words.meaning_of_mark(name) == "done"]:
            draft.ask("done", f"The column {markers[0]} suggests that finished rows stay, but their state is unknown.")
        draft.ask("done", "Is a finished row deleted? If it stays, give the values that it gets.")
    elif not done_changes:
        draft.ask(
            "done",
            "Is a finished row deleted? If it stays, or another table tracks the progress, leave such rows out with "
            "where, or they are sent again.",
        )
    _add_open_questions(draft)


def _draft_mark_from_rows(draft: Draft) -> dict[str, Any]:
    """Draft the filter for a marker that only the rows reveal. Returns the change that sets it, if there is one."""
    if (mark := find_mark(draft)) is None:
        return {}
    column = draft.unused_columns.pop(mark.column.name)
    draft.inferred_mark = column.name
    question = f"Only the newest rows differ in {column.name}. Does it show that the older ones are finished?"
    # The poller's own index may have further terms. A narrower index serves only some of its queries.
    predicates = [predicate for predicate in _usable_predicates(draft) if _selects_unmarked(draft, predicate, mark)]
    if predicates:
        _draft_filter_from_index(draft, min(predicates, key=lambda predicate: len(terms_of(predicate))))
        draft.ask("where", question)
    elif mark.value == NOW:
        draft.set("empty", [*draft.keys.get("empty", ()), column.name], question)
    else:
        operator = "<>" if column.not_null else "is distinct from"
        draft.add_condition(f"{column.quoted} {operator} {str(mark.value).lower()}", question)
    return {column.name: mark.value}


def _selects_unmarked(draft: Draft, predicate: str, mark: Mark) -> bool:
    """Return whether an index's terms on the mark's column select just the unmarked rows, as a poller's do."""
    terms = [term for term in terms_of(predicate) if _columns_in(draft, term) == {mark.column.name}]
    if not terms:
        return False
    # Such a predicate must not be evaluated. If the draft takes it, the caller refuses the draft.
    if draft.definition.runs_untrusted_code(predicate):
        return f"{mark.column.quoted} IS NOT NULL" not in predicate
    test = raw(Expression(sql=conjunction(terms)))
    return not draft.sample.has_rows(SQL("({} is true) = ({})").format(test, mark.test))


def _draft_version_changes(draft: Draft) -> dict[str, Any]:
    """Return the `done` changes that bump the row's version, so that an optimistic claim of a moved job fails."""
    versions = list(draft.mark_used(version_columns(draft.table, draft.definition)))
    for column in versions:
        if words.plain(column.name) in words.VERSION:
            draft.hint(
                "done",
                f"Is {column.name} the version of the row? If it is that of the payload, add it to headers, and set "
                "it to itself here.",
            )
    if versions or draft.is_outbox:
        return {column.name: sql(next_version(column)) for column in versions}
    # Without a version column, workers may use a column such as `updated_at` for optimistic locking.
    return {
        column.name: _done_value(draft, column) for column in draft.mark_used(draft.matching(words.UPDATED_AT, TIMES))
    }


def _add_open_questions(draft: Draft) -> None:
    """Add questions about anything else that may decide whether a row is waiting."""
    if result_column := result_only_column(draft.definition):
        draft.notes.append(
            f"This may be a table of results. Every row has {result_column}, so finished ones would be sent."
        )
    if "run_at" not in draft.keys and not (draft.is_outbox or draft.is_bridge):
        draft.notes.append(
            "Can a job be delayed? No column seems to say when one is due, so it would move at once. If its payload "
            "has that time, give run_at as SQL."
        )
    if unexplained_columns := [
        column.name for column in draft.unused_columns.values() if _may_control_execution(draft, column)
    ]:
        draft.notes.append(
            f"If {' or '.join(unexplained_columns)} says whether or when a row may be sent, use it in where or run_at."
        )


def _may_control_execution(draft: Draft, column: Column) -> bool:
    """Return whether an unused column may decide whether or when a job runs."""
    name = words.plain(column.name)
    if words.meaning_of_mark(name):
        return "state" not in draft.keys
    if words.LAST_CHANGE.search(name) or name in words.KIND or (column.not_null and words.LIKE_KIND.search(name)):
        return False
    is_unix_time = column.type in TIME_LIKE_TYPES and name.endswith(("at", "time", "until"))
    is_time = column.type in (*TIMES, "date") or is_unix_time
    return bool(is_time or column.type == "boolean" or column.labels or words.CONDITION.search(name))


def _draft_times(draft: Draft) -> None:
    _draft_lease(draft)
    due_columns = draft.times(words.RUN_AT) or [
        column
        for column in draft.times(words.LIKE_RUN_AT)
        if column.type in TIMES or draft.sample.largest(column) > EPOCH_S
    ]
    if due_columns:
        same_type_columns = [column for column in due_columns if column.type == due_columns[0].type]
        _draft_due_time(draft, list(draft.mark_used(same_type_columns)))
    if created_column := next(draft.mark_used(draft.times(words.CREATED_AT)), None):
        draft.set_time("created_at", created_column)


def _draft_lease(draft: Draft) -> None:
    if lease := next(draft.mark_used(draft.times(words.LOCKED_UNTIL)), None):
        draft.set_time("locked_until", lease)
        return
    lock = next(iter(draft.matching(words.LOCK, TIMES)), None)
    if lock and not _is_lease_start(draft, lock):
        draft.set_time("locked_until", draft.unused_columns.pop(lock.name))
        if lock.type != ZONED or not draft.sample.has_rows(condition("is_ahead", lock)):
            draft.ask(
                "locked_until",
                f"Is a row free once {lock.name} has passed? If that is the time of its claim, list it in empty.",
            )


def _is_lease_start(draft: Draft, lock: Column) -> bool:
    """Return whether a timestamp such as `lock` seems to hold the start of a lease rather than its end.

    A start time is null in unclaimed rows, and is never in the future.
    """
    return draft.sample.has_rows(condition("is_null", lock)) and not draft.sample.has_rows(condition("is_ahead", lock))


def _draft_due_time(draft: Draft, due_columns: list[Column]) -> None:
    best_column = due_columns[0]
    draft.set_time("run_at", best_column)
    if len(due_columns) > 1 and best_column.type in TIMES:
        question = f"Does a row wait for each of {' and '.join(column.name for column in due_columns)}?"
        draft.set("run_at", sql(f"greatest({', '.join(column.quoted for column in due_columns)})"), question)
    elif words.RETRY_TIME.search(words.plain(best_column.name)) and not draft.is_bridge:
        draft.ask(
            "run_at",
            f"Do your workers wait for {best_column.name} before a job's first attempt too? If they read it only for "
            'retries, a delay hides no new job from them, and few jobs move: set head_start_by = "condition".',
        )
    elif words.plain(best_column.name) not in words.RUN_AT:
        draft.ask("run_at", f"Does a row wait until {best_column.name}?")


def _draft_state(draft: Draft) -> dict[str, Any]:
    """Draft the state's column and values. Returns the change that marks a job as done, if one is known."""
    states_by_column = {
        column.name: _known_states(draft, column) for column in draft.matching(words.STATE, (*TEXTS, *NUMBERS))
    }
    if not states_by_column:
        return {}
    # A column named `state` may be part of a postal address, so prefer a column whose values are known job states.
    likely_names = [name for name, values in states_by_column.items() if any(map(words.meaning_of_state, values))]
    candidate_names = likely_names or list(states_by_column)
    column = draft.unused_columns.pop(candidate_names[0])
    states = states_by_column[column.name]
    meanings = {state: words.meaning_of_state(state) for state in states}
    default = next(iter(_constants_in(column, column.default or "")), None)
    # If no state is recognized as waiting, assume that an unrecognized default is the waiting state.
    if default is not None and meanings.get(default) is None and "waiting" not in meanings.values():
        meanings[default] = "waiting"
    initial_states = sorted((state for state in states if meanings[state] == "waiting"), key=lambda s: s != default)
    # With `run_at`, the relay respects due times, so scheduled and retrying jobs can count as waiting.
    if "run_at" in draft.keys:
        meanings = {state: "waiting" if meaning == "later" else meaning for state, meaning in meanings.items()}

    def states_meaning(*target_meanings: str | None) -> list[Any]:
        return [
            int(state) if column.type in NUMBERS else state
            for state, meaning in meanings.items()
            if meaning in target_meanings
        ]

    # Only an enum or a constraint shows that there are no further states.
    is_complete = bool(column.labels) or any(
        check.columns == [column.name] and _constants_in(column, check.sql) for check in draft.definition.checks
    )
    is_clear = len(candidate_names) == 1
    draft.set("state", column.name, None if is_clear else f"Is a row's state in {column.name}?")
    draft.set("waiting", states_meaning("waiting"))
    draft.unclear_states = states_meaning(None, "later")
    _ask_about_waiting(draft, column, initial_states, states_meaning("later"), is_complete=is_complete)
    if states_meaning("running"):
        draft.set("running", states_meaning("running"))
    if failed_states := states_meaning("failed"):
        draft.set("failed", failed_states)
        _ask_about_failed(draft, column, failed_states)
    if not (done_states := states_meaning("done")):
        return {}
    if len(done_states) > 1:
        draft.hint("done", f"Which of {', '.join(done_states)} do your workers write after a success?")
    return {column.name: done_states[0]}


def _ask_about_waiting(
    draft: Draft, state: Column, initial_states: list[str], retry_states: list[Any], *, is_complete: bool
) -> None:
    """Ask about the setting `waiting`. `initial_states` look like those of a new row, the likeliest first."""

    def ask_if_present(states: list[Any], question: str) -> None:
        if states and draft.sample.has_rows(condition("is_among", state, values=states)):
            draft.ask("waiting", question)
        else:
            draft.hint("waiting", question)

    unclear_text = ", ".join(map(str, draft.unclear_states))
    skipped_note = f" Rows in these states are skipped: {unclear_text}." if unclear_text else ""
    if not draft.keys["waiting"]:
        draft.ask("waiting", f"In which states does a row wait? List them.{skipped_note}")
    elif unclear_text or not is_complete:
        ask_if_present(retry_states, f"{skipped_note} Are these all the states in which a row waits?".lstrip())
    if len(initial_states) > 1:
        ask_if_present(
            initial_states[1:],
            f"One of the states {' and '.join(initial_states)} may mean that a row is already in the broker. Are the "
            "rows in all of them still unsent?",
        )


def _ask_about_failed(draft: Draft, state: Column, failed_states: list[Any]) -> None:
    """Ask whether states such as `failed` are final, unless all sampled rows in them have exhausted their attempts."""
    if not (unclear_states := [value for value in failed_states if words.plain(value) in words.MAY_BE_RETRIED]):
        return
    counters = [
        column for names in (words.ATTEMPTS, words.MAX_ATTEMPTS) for column in draft.matching(names, NUMBERS)[:1]
    ]
    in_failed_state = condition("is_among", state, values=unclear_states)
    question = "Have these rows failed permanently? If they are retried, move the state to waiting."
    if len(counters) < 2 or not draft.sample.has_rows(in_failed_state):
        draft.hint("failed", question)
    elif draft.sample.has_rows(in_failed_state, condition("is_below", counters[0], counters[1])):
        draft.ask("failed", f"Some rows in the state {' or '.join(unclear_states)} have attempts left. {question}")


def _known_states(draft: Draft, column: Column) -> list[str]:
    """Return the states that the column's type, constraints, indexes and rows name."""
    definition = draft.definition
    conditions = [check.sql for check in definition.checks if check.columns == [column.name]]
    conditions += [
        index.predicate
        for index in definition.indexes
        if index.predicate and _columns_in(draft, index.predicate) == {column.name}
    ]
    declared_states = [state for text in conditions for state in _constants_in(column, text)]
    return list(
        dict.fromkeys(
            [
                *column.labels,
                *declared_states,
                *draft.sample.frequent(column),
                *_constants_in(column, column.default or ""),
            ]
        )
    )


def _constants_in(column: Column, text: str) -> list[str]:
    return re.findall(r"-?\b\d+\b", text) if column.type in NUMBERS else strings_in(text)


def _columns_in(draft: Draft, text: str) -> set[str]:
    return names_in(text) & draft.definition.columns.keys()


def _draft_enabling_flags(draft: Draft) -> None:
    """Draft the flags that must be true, such as `enabled`."""
    for flag in draft.matching(words.ENABLING_FLAGS, ("boolean",)):
        # `active` may also mean "running", so it counts as an enabling flag only if it defaults to true.
        if "active" not in flag.name.lower() or flag.default == "true":
            draft.add_condition(
                draft.unused_columns.pop(flag.name).quoted, f"Is a row sent only if {flag.name} is true?"
            )


def _exclude_special_queues(draft: Draft) -> None:
    """Exclude rows whose queue or composite id shows that they are not waiting jobs, as in a queue named `failed`."""
    id_columns = [draft.definition.columns[name] for name in draft.id_columns[1:]]
    columns = draft.matching(words.QUEUE, TEXTS)[:1]
    columns += [column for column in id_columns if column.type in TEXTS]
    for column in columns:
        for value in draft.sample.among(column, words.NO_JOBS):
            operator = "<>" if column.not_null else "is distinct from"
            exclusion = f"{column.quoted} {operator} {quoted(value)}"
            draft.add_condition(exclusion, f"Should the relay skip rows whose {column.name} is {value}?")


def _marker_meaning(draft: Draft, column: Column) -> str | None:
    """Return the state that a marker column indicates, as a key of `STATES`; None if the column is not a marker."""
    name = words.plain(column.name)
    if words.SCHEDULE.search(name):
        return "withheld"
    if words.LOCK.search(name) and column.type in TIMES:
        return "running"
    # In a table with queues, `delivered` means that a worker has received the job, not that the job is finished.
    if name.startswith("delivered") and draft.matching(("queue", "queuename")):
        return "running"
    can_be_unset = not column.not_null or _unset_value(column) is not None
    return words.meaning_of_mark(name) if can_be_unset else None


def _draft_markers(draft: Draft, done_changes: dict[str, Any]) -> dict[str, Any]:
    """Draft the settings for marker columns, such as `published_at`. Returns `done_changes` with the markers added."""
    has_state = "state" in draft.keys
    has_lease = "locked_until" in draft.keys
    markers = [
        (_with_observed_default(draft, column), meaning)
        for column in draft.unused_columns.values()
        if (meaning := _marker_meaning(draft, column))
    ]
    markers_by_meaning: dict[str, list[Column]] = {}
    for column, meaning in markers:
        belongs_in_done = meaning == "done" and (bool(done_changes) or not has_state)
        value = _done_value(draft, column) if belongs_in_done else None
        if value is not None:
            done_changes = {**done_changes, column.name: value}
            if not has_state and not _is_in_use(draft, column):
                draft.hint("done", f"Do your workers set {column.name} after a success, and only then?")
            del draft.unused_columns[column.name]
        # A retried job may keep the markers of its earlier attempt. So a marker need not be unset in a waiting row if a
        # state column or a lease gives the same information. Markers such as `cancelled_at` must always be unset.
        is_redundant = has_state or (has_lease and meaning == "running")
        if meaning == "withheld" or not is_redundant:
            draft.unused_columns.pop(column.name, None)
            markers_by_meaning.setdefault(meaning, []).append(column)
    columns = [column for group in markers_by_meaning.values() for column in group]
    if null_columns := [column.name for column in columns if _unset_value(column) is None]:
        draft.set("empty", null_columns)
    for column in columns:
        if column.name not in null_columns:
            draft.add_condition(_is_unset_sql(column))
    if attempt_markers := [*markers_by_meaning.get("running", ()), *markers_by_meaning.get("failed", ())]:
        done_markers = [column for column in columns if column.name in done_changes and column.name in null_columns]
        _ask_about_attempt_markers(draft, attempt_markers, done_markers)
    _draft_marked_states(draft, markers_by_meaning)
    return done_changes


def _ask_about_attempt_markers(draft: Draft, markers: list[Column], done_markers: list[Column]) -> None:
    """Ask whether a retry unsets the `markers` of an attempt. The `done_markers` are null in an unfinished row."""
    declared_markers = (draft.definition.columns[column.name] for column in markers)
    setting = "empty" if any(_unset_value(column) is None for column in declared_markers) else "where"
    # Unlike a time of failure, an error's text does not say that the poller has given up.
    error_columns = [column for column in markers if words.ERROR.search(words.plain(column.name))]
    unfinished = [condition("is_null", column) for column in done_markers]
    has_errors = any(draft.sample.has_rows(condition("is_set", column), *unfinished) for column in error_columns)
    question = (
        f"Do all waiting rows have {' or '.join(column.name for column in markers)} unset, even retried "
        "ones? Otherwise they are skipped."
    )
    if has_errors or setting == "where":
        draft.ask(setting, question)
    else:
        draft.hint(setting, question)


def _draft_marked_states(draft: Draft, markers_by_meaning: dict[str, list[Column]]) -> None:
    """Draft the settings `running` and `failed` as conditions on markers."""
    # A finished job may keep its earlier markers, so a row is running or failed only while no later marker is set.
    for key, overriding_meanings in (("running", ("done", "failed", "withheld")), ("failed", ("done",))):
        if key in markers_by_meaning:
            conditions = [_is_set_sql(markers_by_meaning[key][0])]
            for meaning in overriding_meanings:
                conditions += [_is_unset_sql(column) for column in markers_by_meaning.get(meaning, ())]
            draft.set(key, sql(" and ".join(conditions)))


def _with_observed_default(draft: Draft, marker: Column) -> Column:
    """Return a marker with the default `''` if rows have that value. An ORM may write it in place of null."""
    is_open = marker.type in TEXTS and marker.default is None
    has_empty_text = is_open and draft.sample.has_rows(
        condition("is_set", marker), condition("is_among", marker, values=[""])
    )
    return marker._replace(default="''") if has_empty_text else marker


def _is_in_use(draft: Draft, marker: Column) -> bool:
    """Return whether the rows or a partial index show that workers set this marker."""
    if any(marker.name in names_in(index.predicate or "") for index in draft.definition.indexes):
        return True
    distinct_count = draft.sample.spread(marker).values
    return distinct_count > (0 if _unset_value(marker) is None else 1)


def _done_value(draft: Draft, column: Column) -> Any:
    """Return the value with which `done` sets this column; None if its type has no obvious value."""
    if column.type in TIMES:
        return NOW
    if column.type in NUMBERS and words.meaning_of_state(words.plain(column.name).removeprefix("is")):
        max_value = draft.sample.largest(column)
        if column.type == "smallint" or max_value == 1 or (not max_value and column.default == "0"):
            return 1
    if column.type in TIME_LIKE_TYPES:
        factor = " * 1000" if draft.sample.largest(column) > 1e11 else ""
        return sql(f"extract(epoch from now()){factor}")
    return True if column.type == "boolean" else None


def _unset_value(column: Column) -> str | None:
    """Return the SQL value of a marker that is not set; None if that value is null."""
    if column.type == "boolean":
        return "false"
    if column.type in NUMBERS:
        return "0" if column.default == "0" or words.SCHEDULE.search(words.plain(column.name)) else None
    return next(map(quoted, strings_in(column.default or "")), None) if column.type in TEXTS else None


def _is_set_sql(column: Column) -> str:
    if column.type == "boolean":
        return f"{column.quoted} is true"
    if unset_value := _unset_value(column):
        return f"{column.quoted} <> {unset_value}"
    return f"{column.quoted} is not null"


def _is_unset_sql(column: Column) -> str:
    if (unset_value := _unset_value(column)) is None:
        return f"{column.quoted} is null"
    if column.type == "boolean":
        return f"not {column.quoted}" if column.not_null else f"{column.quoted} is not true"
    if column.not_null:
        return f"{column.quoted} = {unset_value}"
    return f"coalesce({column.quoted}, {unset_value}) = {unset_value}"


def _usable_predicates(draft: Draft) -> list[str]:
    """Return the predicates of the partial indexes; none if a setting already selects the waiting rows."""
    if _FILTER_SETTINGS & draft.keys.keys():
        return []
    return [index.predicate for index in draft.definition.indexes if index.predicate and not index.is_unique]


def _draft_filter_from_index(draft: Draft, predicate: str) -> None:
    """Use the predicate of a partial index as `where`, because such an index usually covers the waiting jobs."""
    draft.set("where", predicate, "Does this index predicate select the waiting rows?")
    draft.take_all(lambda column: column.name in names_in(predicate))
