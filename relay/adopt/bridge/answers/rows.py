"""The answer to the first fact: which rows are sent."""

import re
from collections.abc import Collection
from functools import partial
from typing import Any

from psycopg.sql import Literal

from relay.adopt.bridge.answers.expressions import CURRENT_TIME, checked_type, column_in, source_of
from relay.adopt.bridge.checks.condition import differs, looks_ahead
from relay.adopt.bridge.draft import BridgeDraft, Doubt, PollerCondition
from relay.adopt.bridge.poller_sql import query_clauses
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.adopt.libraries.custom_table.fragments import LOCAL
from relay.adopt.libraries.custom_table.options import NOW
from relay.adopt.libraries.custom_table.readable import state_condition
from relay.adopt.libraries.custom_table.trials.trial import Probe, Session, as_sql, check_sql, without_locks
from relay.adopt.libraries.sql_text import (
    code_tokens,
    comparisons_in,
    conjunction,
    is_one_expression,
    name_of,
    names_in,
    quoted,
    split_at,
    strings_in,
    terms_of,
    unwrapped,
    without_qualifier,
)
from relay.adopt.planning.drafts.draft import sql
from relay.adopt.planning.drafts.job_format import times_in_jobs
from relay.adopt.planning.drafts.order import draft_order
from relay.errors import UsageError


def answer_rows(draft: BridgeDraft, source: str) -> None:
    """Replace the condition for the rows to send, or their order, or both."""
    parts = query_clauses(source, draft.relation, partial(_is_key, draft))
    if "order" in parts:
        sort_keys = split_at(re.sub(r"(?i)^by\b", "", parts["order"]), ",")
        draft.answer("order", [key for _, text in sort_keys for key in _sort_keys(draft, _unqualified(text))])
    if "where" in parts or "select" in parts:
        answer_condition(draft, parts.get("where", "true"))
    elif "order" not in parts:
        raise UsageError("expected a condition, as in: sent_at is null")


def _is_key(draft: BridgeDraft, names: Collection[str]) -> bool:
    # The key of a partitioned table includes the partition key, which a poller may leave out.
    return "ctid" in names or "id" in names or draft.definition.is_unique(names)


def confirm_rows(draft: BridgeDraft) -> None:
    """Record that the user means to exclude the other states, which `relay status --check` would otherwise report."""
    state = draft.keys.get("state")
    waiting = draft.keys.get("waiting")
    if not draft.unclear_states or "waiting" in draft.answered:
        return
    if isinstance(state, str) and waiting:
        draft.answer("waiting", sql(state_condition(draft.definition, state, waiting)))


def answer_condition(draft: BridgeDraft, condition: str) -> None:
    """Replace the settings that select rows, so that they select the same rows as a poller with this condition."""
    terms = [_unqualified(term) for term in terms_of(condition)]
    if not all(terms):
        raise UsageError("expected a condition after WHERE and on both sides of AND")
    condition = conjunction(terms)
    checked_type(draft, condition, allowed_types=("boolean",))
    draft.condition = PollerCondition(condition, has_due_time=_distribute(draft, terms))
    _ask_about_dropped_delay(draft, condition)


def _distribute(draft: BridgeDraft, terms: list[str]) -> bool:
    """Distribute the terms of a condition over the settings, so that polls can use indexes and count scheduled rows.

    Returns whether one of the terms has become `run_at`.
    """
    keys = draft.keys
    former_run_at = keys.get("run_at")
    if "state" in keys and not draft.known_states:
        draft.known_states = {name: keys.get(name) for name in ("state", "running", "failed")}
    state = draft.known_states.get("state")
    # The time that a poller passes to Sidekiq stays, because the condition leaves that delay to Sidekiq.
    delays = [draft.delay, *times_in_jobs(draft)]
    times: dict[str, Any] = {}
    if former_run_at and former_run_at in delays:
        times["run_at"] = former_run_at
    has_due_time = False
    null_columns: list[Column] = []
    state_terms: list[str] = []
    other_terms: list[str] = []
    for term in terms:
        time, zone, allows_null = _passed_time(draft, term) or (None, None, False)
        setting = _assign_time(draft, times, time) if time else None
        if time and setting:
            if setting == "run_at":
                has_due_time = True
            if zone and "time_zone" not in draft.given_settings:
                draft.answer("time_zone", zone)
            if not allows_null and _can_be_null(draft, time):
                other_terms.append(f"{time} is not null")
        elif column := column_in(draft, _null_operand(term)):
            null_columns.append(column)
        elif term.lower() == "true":
            continue
        elif isinstance(state, str) and state in names_in(term):
            state_terms.append(term)
        else:
            other_terms.append(term)
    draft.answer("run_at", times.get("run_at", ""))
    draft.answer("locked_until", times.get("locked_until", ""))
    draft.answer("empty", [column.name for column in null_columns] or "")
    draft.answer("where", conjunction(list(dict.fromkeys(other_terms))))
    _answer_states(draft, conjunction(state_terms))
    draft.notes.clear()
    if keys.get("run_at") != former_run_at:
        propose_order(draft)
    _propose_done(draft, null_columns, draft.columns_in([*state_terms, *other_terms]))
    return has_due_time


def _assign_time(draft: BridgeDraft, times: dict[str, Any], time: str) -> str | None:
    """Add a time to `times` under its setting, and return that setting; None if it holds another time already."""
    source = source_of(draft, time)
    setting = "locked_until" if source == draft.keys.get("locked_until") else "run_at"
    times.setdefault(setting, source)
    return setting if times[setting] == source else None


def _can_be_null(draft: BridgeDraft, expression: str) -> bool:
    column = column_in(draft, expression)
    return column is None or not column.not_null


def _ask_about_dropped_delay(draft: BridgeDraft, condition: str) -> None:
    """Ask if the condition does not wait for the proposed due time, because the poller may pass it to Sidekiq."""
    draft.doubts.pop("at", None)
    columns = draft.columns_in(draft.first_due_time)
    is_kept = any(column in draft.columns_in(draft.keys.get("run_at")) for column in columns)
    is_dropped = bool(columns) and not is_kept
    if draft.sink["type"] != "sidekiq" or not is_dropped or "at" in draft.answered:
        return
    due_time = draft.sql_of(draft.first_due_time)
    advice = f"If your poller passes it to Sidekiq, the answer is: at = {due_time}"
    names = {column.name for column in columns}
    comparisons = [comparison for comparison in comparisons_in(condition) if names & names_in(comparison)]
    if not comparisons:
        question = f"The condition ignores {columns[0].name}. Should jobs run at once, whatever their time? {advice}"
        draft.doubts["at"] = Doubt(question, stops_script=_has_delayed_rows(draft, condition, due_time))
    elif any(looks_ahead(draft.trial, comparison) for comparison in comparisons):
        question = f"The condition takes rows before their {columns[0].name}. Should jobs run that early? {advice}"
        draft.doubts["at"] = Doubt(question, stops_script=False)


def _has_delayed_rows(draft: BridgeDraft, condition: str, due_time: str) -> bool:
    test = "is_in_future_local" if draft.trial.type_of(due_time) == LOCAL else "is_in_future"
    zone = Literal(draft.keys.get("time_zone", "UTC"))
    is_delayed = check_sql(test, value=as_sql(due_time), time_zone=zone).as_string(draft.trial.conn)
    return draft.trial.any_row(as_sql(conjunction([is_delayed, without_locks(condition)]))) is True


def _answer_states(draft: BridgeDraft, condition: str) -> None:
    """Set the condition on the state column. Keep the running and failed states only if it clearly excludes them."""
    state = draft.known_states.get("state")
    is_list = bool(condition) and _lists_states(condition, state)
    for name in ("running", "failed"):
        # A condition on other columns, such as a lock, holds whichever states wait.
        current = draft.keys.get(name)
        if isinstance(current, dict) and state not in names_in(current["sql"]):
            continue
        states = draft.known_states.get(name)
        draft.remove(name)
        if is_list and isinstance(states, list):
            excluded_states = [value for value in states if value not in strings_in(condition)]
            if excluded_states:
                draft.set(name, excluded_states)
    draft.answer("state", state if condition else "")
    draft.answer("waiting", sql(condition) if condition else "")


def _lists_states(condition: str, state: object) -> bool:
    """Return whether a condition can be true only for the states that it names."""
    terms = terms_of(condition)
    if len(terms) > 1:
        return any(_lists_states(term, state) for term in terms)
    branches = split_at(terms[0], "or")
    if len(branches) > 1:
        return all(_lists_states(branch, state) for _, branch in branches)
    words = [name_of(token) or token for token in code_tokens(terms[0]) if not token.startswith("'")]
    starts_with_state = words[:1] == [state]
    is_plain_list = set(words[1:]) <= {"=", "in", "(", ",", ")"}
    return starts_with_state and bool(strings_in(condition)) and is_plain_list


def _passed_time(draft: BridgeDraft, term: str) -> tuple[str, str | None, bool] | None:
    """If the term says that a time has passed, return the time's SQL, its zone, and whether null passes too."""
    branches = [unwrapped(text) for _, text in split_at(term, "or")]
    # The comparison has no null operand, so it sorts first.
    comparison, *null_tests = sorted(branches, key=_null_operand)
    match = re.fullmatch(r'(\w+|"[^"]+"|(?i:coalesce|greatest|least|to_timestamp|)\((.*)\)) ?<=? ?(.+)', comparison)
    if match is None:
        return None
    time, arguments, limit = match.groups()
    now = CURRENT_TIME.fullmatch(unwrapped(limit))
    if now is None:
        return None
    zone = now[1]
    if column := column_in(draft, time):
        types = (LOCAL,) if zone else TIMES
        is_time = column.type in types
    else:
        is_time = is_one_expression(arguments or "") and "select" not in names_in(term)
    if not (is_time and all(_null_operand(test) == time for test in null_tests)):
        return None
    if not _fits_setting(draft, comparison, time, zone):
        return None
    return time, zone, bool(null_tests)


def _is_setting_in_file(draft: BridgeDraft, time: str) -> bool:
    """Return whether the file has this time as a setting already, whose meaning a repeated answer must keep."""
    times = [(draft.file_keys or {}).get(name) for name in ("run_at", "locked_until")]
    return draft.is_as_in_file("time_zone") and source_of(draft, time) in times


def _fits_setting(draft: BridgeDraft, comparison: str, time: str, stated_zone: str | None) -> bool:
    """Return whether a setting such as `run_at` keeps the meaning of a comparison, whose `time` may mix two types."""
    is_zone_given = "time_zone" in draft.given_settings
    poller_zone = str(draft.keys.get("time_zone", "UTC")) if is_zone_given else "UTC"
    # The setting `time_zone` cannot hold both the poller's zone and another one that the term states.
    if stated_zone and is_zone_given and stated_zone.lower() != poller_zone.lower():
        return False
    if column_in(draft, time) or _is_setting_in_file(draft, time):
        return True
    conversion = f" at time zone {quoted(stated_zone or poller_zone)}" if draft.trial.type_of(time) == LOCAL else ""
    return not differs(draft.trial, Probe(comparison, Session(poller_zone)), f"{time} <= now(){conversion}")


def _unqualified(text: str) -> str:
    """Remove the row's alias unless a subquery needs it, because an index cannot use it."""
    return text if "select" in names_in(text) else without_qualifier(text, "t")


def _null_operand(term: str) -> str:
    return term[: -len(" is null")] if term.lower().endswith(" is null") else ""


def _sort_keys(draft: BridgeDraft, text: str) -> list[Any]:
    """Return the entries of the setting `order` for one item of ORDER BY."""
    match = re.fullmatch(r"(?i)(.+?)(?: asc|( desc))?(?: nulls (?:last|(first)))?", text)
    if match is None or match[1].isdecimal():
        raise UsageError("expected columns or expressions after ORDER BY, and not their positions")
    source = match[1]
    is_descending = bool(match[2])
    has_nulls_first = bool(match[3])
    column = column_in(draft, source)
    checked_type(draft, source, "order by")
    key: str | dict[str, str]
    if column:
        key = f"-{column.name}" if is_descending else column.name
    else:
        key = sql(f"{source} desc" if is_descending else source)
    if "nulls" not in names_in(text) or has_nulls_first == is_descending:
        return [key]
    null_test = "is not null" if has_nulls_first else "is null"
    return [sql(f"({source}) {null_test}"), key]


def propose_order(draft: BridgeDraft) -> None:
    """Let the order follow a new key or due time, unless the user has stated it."""
    if "order" not in draft.answered and not isinstance(draft.keys.get("run_at"), dict):
        draft_order(draft)


def _propose_done(draft: BridgeDraft, null_columns: list[Column], other_columns: list[Column]) -> None:
    """Replace a `done` that would not keep a sent row from meeting the new condition."""
    is_changed = any(column.name in draft.changes for column in (*null_columns, *other_columns))
    if is_changed or ("done" in draft.answered and not draft.changes):
        return
    draft.forget_done()
    if other_columns or draft.lacks_done:
        return
    if len(null_columns) == 1 and null_columns[0].type in TIMES:
        draft.set("done", {null_columns[0].name: NOW})
