"""Turns the user's SQL for each of a bridge's three facts into settings. Raises `UsageError` for unreadable SQL."""

from __future__ import annotations

import re
from typing import Any, Final

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.poller_sql import assignments, clauses, constant
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.adopt.libraries.custom_table.fragments import LOCAL
from relay.adopt.libraries.custom_table.options import NOW, NULL
from relay.adopt.libraries.custom_table.readable import state_condition
from relay.adopt.libraries.sql_text import (
    code_tokens,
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
from relay.adopt.planning.drafts.draft import JSONS, TEXTS, sql
from relay.adopt.planning.drafts.drafting import sends_bytes
from relay.adopt.planning.drafts.job_format import arguments_in, sidekiq_due_time, unpack_active_job, unpack_sidekiq_job
from relay.adopt.planning.drafts.order import draft_order
from relay.adopt.planning.plan_sinks import topic_template
from relay.config.interpolation import parse_value
from relay.config.key_paths import nearest
from relay.config.masking import secret_name
from relay.config.text import BadText
from relay.errors import UsageError

PARTS: Final = {
    "kafka": {"topic": "kind", "key": "key", "value": "body", "headers": "headers"},
    "sidekiq": {"class": "kind", "args": "body", "queue": "queue", "attributes": "headers"},
}
"""The parts of a message under the broker's names, each with its setting, by the type of the sink."""
COMMON_PARTS: Final = ("kind", "key", "body", "queue", "headers")
ATTRIBUTES_START: Final = "jsonb_build_object('sidekiq', "
_NOW: Final = re.compile(
    r"(?i)(?:(?:now|(?:clock|statement|transaction)_timestamp) ?\(\)|current_timestamp|localtimestamp)"
    r"(?: at time zone '([^']+)')?"
)


def answer_rows(draft: BridgeDraft, source: str) -> None:
    """Replace the condition for the rows to send, or their order, or both."""
    parts = clauses(source, draft.relation, "where", "select", "order", "limit", "fetch", "for")
    if "order" in parts:
        sort_keys = split_at(re.sub(r"(?i)^by\b", "", parts["order"]), ",")
        draft.answer("order", [key for _, text in sort_keys for key in _sort_keys(draft, _unqualified(text))])
    if "where" in parts or "select" in parts:
        _answer_condition(draft, terms_of(parts.get("where", "true")))
    elif "order" not in parts:
        raise UsageError("expected a condition, as in: sent_at is null")


def confirm_rows(draft: BridgeDraft) -> None:
    """Record that the user means to exclude the other states, which `relay status --check` would otherwise report."""
    state, waiting = draft.keys.get("state"), draft.keys.get("waiting")
    if draft.unclear_states and isinstance(state, str) and waiting and "waiting" not in draft.answered:
        draft.answer("waiting", sql(state_condition(draft.definition, state, waiting)))


def _answer_condition(draft: BridgeDraft, terms: list[str]) -> None:
    """Distribute the terms of a condition over the settings, so that polls can use indexes and count scheduled rows."""
    if not all(terms):
        raise UsageError("expected a condition after WHERE and on both sides of AND")
    keys, former_run_at = draft.keys, draft.keys.get("run_at")
    if "state" in keys and not draft.known_states:
        draft.known_states = {name: keys.get(name) for name in ("state", "running", "failed")}
    state = draft.known_states.get("state")
    has_run_at = any(former_run_at == sidekiq_due_time(column) for column in draft.definition.columns.values())
    # The time in a whole Sidekiq job stays, because a poller leaves that delay to Sidekiq.
    times: dict[str, Any] = {"run_at": former_run_at} if has_run_at else {}
    null_columns: list[Column] = []
    state_terms: list[str] = []
    other_terms: list[str] = []
    for term in map(_unqualified, terms):
        time, zone, allows_null = _passed_time(draft, term) or (None, None, False)
        setting = "locked_until" if time and _source(draft, time) == keys.get("locked_until") else "run_at"
        if time and times.setdefault(setting, _source(draft, time)) == _source(draft, time):
            if zone:
                draft.answer("time_zone", zone)
            if not (allows_null or ((column := _column(draft, time)) and column.not_null)):
                other_terms.append(f"{time} is not null")
        elif column := _column(draft, _null_operand(term)):
            null_columns.append(column)
        elif term.lower() != "true":
            (state_terms if isinstance(state, str) and state in names_in(term) else other_terms).append(term)
    draft.answer("run_at", times.get("run_at", ""))
    draft.answer("locked_until", times.get("locked_until", ""))
    draft.answer("empty", [column.name for column in null_columns] or "")
    draft.answer("where", conjunction(list(dict.fromkeys(other_terms))))
    _answer_states(draft, conjunction(state_terms))
    draft.notes.clear()
    if keys.get("run_at") != former_run_at:
        _propose_order(draft)
    _propose_done(draft, null_columns, draft.columns_in([*state_terms, *other_terms]))


def _answer_states(draft: BridgeDraft, condition: str) -> None:
    """Set the condition on the state column. Keep the running and failed states only if it clearly excludes them."""
    state = draft.known_states.get("state")
    is_list = bool(condition) and _lists_states(condition, state)
    for name in ("running", "failed"):
        # A condition on other columns, such as a lock, holds whichever states wait.
        if isinstance(current := draft.keys.get(name), dict) and state not in names_in(current["sql"]):
            continue
        states = draft.known_states.get(name)
        draft.remove(name)
        if is_list and isinstance(states, list) and (others := [s for s in states if s not in strings_in(condition)]):
            draft.set(name, others)
    draft.answer("state", state if condition else "")
    draft.answer("waiting", sql(condition) if condition else "")


def _lists_states(condition: str, state: object) -> bool:
    """Return whether a condition can be true only for the states that it names."""
    if len(terms := terms_of(condition)) > 1:
        return any(_lists_states(term, state) for term in terms)
    if len(branches := split_at(terms[0], "or")) > 1:
        return all(_lists_states(branch, state) for _, branch in branches)
    words = [name_of(token) or token for token in code_tokens(terms[0]) if not token.startswith("'")]
    return words[:1] == [state] and bool(strings_in(condition)) and set(words[1:]) <= {"=", "in", "(", ",", ")"}


def _passed_time(draft: BridgeDraft, term: str) -> tuple[str, str | None, bool] | None:
    """If the term says that a time has passed, return the time's SQL, its zone, and whether null passes too."""
    comparison, *null_tests = sorted((unwrapped(text) for _, text in split_at(term, "or")), key=_null_operand)
    match = re.fullmatch(r'(\w+|"[^"]+"|(?i:coalesce|greatest|least|to_timestamp|)\((.*)\)) ?<=? ?(.+)', comparison)
    if not (match and (now := _NOW.fullmatch(unwrapped(match[3])))):
        return None
    column = _column(draft, match[1])
    types = (LOCAL,) if now[1] else TIMES
    is_time = column.type in types if column else is_one_expression(match[2] or "") and "select" not in names_in(term)
    if is_time and all(_null_operand(test) == match[1] for test in null_tests):
        return match[1], now[1], bool(null_tests)
    return None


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
    source, is_descending, has_nulls_first = match[1], bool(match[2]), bool(match[3])
    column = _column(draft, source)
    key = "-" * is_descending + column.name if column else sql(source + " desc" * is_descending)
    if "nulls" not in names_in(text) or has_nulls_first == is_descending:
        return [key]
    return [sql(f"({source}) is {'not ' * has_nulls_first}null"), key]


def _propose_order(draft: BridgeDraft) -> None:
    if "order" not in draft.answered and not isinstance(draft.keys.get("run_at"), dict):
        draft_order(draft)


def _propose_done(draft: BridgeDraft, null_columns: list[Column], other_columns: list[Column]) -> None:
    """Replace a `done` that would not keep a sent row from meeting the new condition."""
    is_changed = any(column.name in draft.changes for column in (*null_columns, *other_columns))
    if is_changed or ("done" in draft.answered and not draft.changes):
        return
    draft.forget_done()
    if len(null_columns) == 1 and null_columns[0].type in TIMES and not (other_columns or draft.lacks_done):
        draft.set("done", {null_columns[0].name: NOW})


def answer_done(draft: BridgeDraft, source: str) -> None:
    """Replace what happens to a sent row. A statement's own WHERE clause only finds the row, so it is ignored."""
    parts = clauses(source, draft.relation, "set", "delete", "update", "where", "returning")
    pairs = (
        []
        if "delete" in parts and "set" not in parts
        else assignments(parts.get("set", ""), "status = 'sent', sent_at = now(); or else: delete")
    )
    draft.answer("done", {name: _new_value(draft, name, value) for name, value in pairs} or "delete")


def _new_value(draft: BridgeDraft, name: str, source: str) -> Any:
    column, now = draft.definition.columns.get(name), _NOW.fullmatch(source)
    if column is None:
        raise UsageError(f'expected a column ({nearest(name, draft.definition.columns)}), got "{name}"')
    if column.type in TIMES and now and not now[1]:
        return NOW
    # A literal needs no cast to a text or an enum type, and can be checked better without one.
    value = constant(re.sub(r"""(?<=')::[\w".]+$""", "", source) if column.labels or column.type in TEXTS else source)
    return NULL if source.lower() == "null" else sql(source) if value in (None, NOW, NULL) else value


def answer_message(draft: BridgeDraft, source: str) -> None:
    """Replace the parts of the message that a list such as `topic = 'orders', key = id` names."""
    is_sidekiq, parts = draft.sink["type"] == "sidekiq", PARTS.get(draft.sink["type"], {})
    for name, text in assignments(source, f"{next(iter(parts), 'kind')} = 'Orders'"):
        value, column, setting = constant(text), _column(draft, text), parts.get(name, name)
        draft.given_parts.update(COMMON_PARTS if name == "job" else [setting])
        if is_sidekiq and name in ("job", "active_job") and column:
            attributes = (unpack_sidekiq_job if name == "job" else unpack_active_job)(draft, column)
            draft.answer("headers", sql(f"{ATTRIBUTES_START}{attributes})"))
            _answer_body(draft, draft.keys["body"])
        elif is_sidekiq and name == "active_job":
            draft.answer("sink.active_job", text if value is None else value)
        elif is_sidekiq and name == "retry":
            draft.answer("max_attempts", sql(f"({text}) + 1") if value is None else "")
            if value is not None or draft.sink.get("retry") is False:
                draft.answer("sink.retry", "" if value is None else value)
        elif setting not in (*COMMON_PARTS, "message_id"):
            names = [*(parts or COMMON_PARTS), "message_id", *("retry", "active_job", "job (a column)") * is_sidekiq]
            raise UsageError(f'expected one of {", ".join(names)}, got "{name}"')
        else:
            _answer_part(draft, name, setting, text)


def _answer_part(draft: BridgeDraft, name: str, setting: str, text: str) -> None:
    value, column = constant(text), _column(draft, text)
    if setting == "kind" and (value == "" or text.lower() == "null"):
        raise UsageError(f"expected a value for {name}, got none")
    if name == "topic" and isinstance(value, str) and draft.owns_sink:
        draft.answer("sink.topic", value)
        # The kind is now only one of the relay's own headers, so a row without one must be sent too.
        if isinstance(draft.keys.get("kind"), str) and (kind := draft.column_of("kind")) and not kind.not_null:
            draft.set("kind", sql(f"coalesce({kind.quoted}::text, {quoted(draft.table)})"))
        draft.guesses.pop("kind" if "kind" in draft.keys else "kind_is", None)
    elif setting == "kind":
        draft.answer(*(("kind_is", value) if isinstance(value, str) else ("kind", _source(draft, text))))
        if name == "topic" and (draft.owns_sink or topic_template(draft.sink) != "{kind}"):
            draft.answer("sink.topic", "{kind}")
    elif setting == "body":
        _answer_body(draft, arguments_in(column) if column and name == "args" else _source(draft, text))
        if sends_bytes(draft.sink) and not (column.type in JSONS if column else text.lower().startswith("json")):
            draft.set("otherwise", "raw")
    elif text.lower() == "null":
        draft.answer(setting, "")
    else:
        draft.answer(setting, sql(f"{ATTRIBUTES_START}{text})") if name == "attributes" else _source(draft, text))
    if setting == "key":
        _propose_order(draft)


def _answer_body(draft: BridgeDraft, body: Any) -> None:
    draft.answer("body", body)
    for setting in ("headers", "left_behind"):
        draft.guesses.pop(setting, None)


def _column(draft: BridgeDraft, text: str) -> Column | None:
    tokens = code_tokens(unwrapped(text))
    return draft.definition.columns.get(name_of(tokens[0]) or "") if len(tokens) == 1 else None


def _source(draft: BridgeDraft, text: str) -> str | dict[str, str]:
    return column.name if (column := _column(draft, text)) else sql(unwrapped(text))


def parse_setting(option: str) -> tuple[str, Any]:
    """Return the name and the value in `--set NAME=VALUE`. The user writes the value as TOML or as plain text."""
    setting, equals, text = map(str.strip, option.partition("="))
    if not (setting and equals):
        raise UsageError("--set: expected NAME=VALUE, such as kind=job_class")
    try:
        value = parse_value(text)
    except BadText as error:
        raise UsageError(f"{setting}: {error}") from error
    if setting in ("waiting", "running", "failed", "empty", "order", "left_behind") and value != "":
        return setting, value if isinstance(value, list | dict) else [
            parse_value(part.strip()) for part in text.split(",")
        ]
    # A password may look like a number.
    return setting, text if secret_name(setting) and not isinstance(value, str) else value
