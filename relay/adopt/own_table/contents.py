"""The part of a draft that says what a job consists of: its id, kind, payload and headers."""

from __future__ import annotations

import re
from collections.abc import Sequence

from relay.adopt.jobs import Parsed
from relay.adopt.own_table import vocabulary as words
from relay.adopt.own_table.catalog import Column
from relay.adopt.own_table.checks import BODIES, NUMBERS
from relay.adopt.own_table.draft import JSONS, TEXTS, Draft, quoted, sql
from relay.adopt.sql_text import code_tokens, name_of


def draft_id(draft: Draft) -> None:
    """Add the key `id` to `draft`, and `message_id` if each job has a UUID of its own."""
    definition = draft.definition
    keys = [key for key in definition.unique_keys() if all(definition.columns[name].not_null for name in key)]
    key = keys[0] if keys else ["id"]
    draft.set(
        "id", key[0] if len(key) == 1 else key, None if keys else "no index is unique: name what tells rows apart"
    )
    if len(key) == 1:
        draft.free.pop(key[0], None)
    uuids = [one for one in definition.columns.values() if one.type == "uuid" and definition.is_unique([one.name])]
    if own := [
        *uuids,
        *(one for one in draft.matching(words.MESSAGE_ID) if one.type == "uuid" or definition.is_unique([one.name])),
    ]:
        draft.set("message_id", next(draft.taken(own)).name, "consumers recognize duplicates by it")


def draft_contents(draft: Draft) -> None:
    """Add the keys about a job's contents to `draft`, and list the columns that remain. Call this last."""
    kind = draft.set_column("kind", words.KIND, TEXTS)
    if column := draft.take(words.QUEUE, TEXTS):
        draft.set("queue", column.name, "jobs of all queues move; if one is for failed jobs, leave it out with where")
    draft.set_column("key", words.KEY)
    draft.set_column("priority", words.PRIORITY, NUMBERS)
    body = _body(draft)
    if kind is None and not (body and _kind_in_body(draft, body)):
        queue = draft.keys.get("queue")
        draft.set("kind" if queue else "kind_is", queue or draft.table, "no column seems to have a job's kind")
    _headers(draft)
    _order(draft)
    _notify(draft)
    draft.take_all(lambda one: one.name in draft.id_columns)
    if draft.free:
        draft.set("left_behind", list(draft.free), "their values do not move with a job")


def _has_json(draft: Draft, column: Column) -> bool:
    """Return whether most sampled values of a column are JSON, or there are none."""
    contents = draft.sample.contents(column)
    return 2 * sum(isinstance(one, Parsed) for one in contents) >= len(contents)


def _is_useful(column: Column) -> bool:
    return not words.BOOKKEEPING.search(words.plain(column.name))


def _payload_columns(draft: Draft, own: Sequence[Column]) -> list[Column]:
    """Return those of a job's `own` columns that may have its whole payload, the likeliest first."""
    if any(words.ADDRESSEE.search(words.plain(one.name)) for one in own):
        return []
    if named := draft.matching(words.BODY, BODIES) or draft.matching(words.BODY_OR_TEXT, (*JSONS, "bytea")):
        return named
    texts = draft.matching(words.BODY_OR_TEXT, TEXTS)
    facts = [
        one for one in own if not (words.HEADER.search(words.plain(one.name)) or words.plain(one.name) in words.HEADERS)
    ]
    if len(facts) == 1 and (facts[0].type in JSONS or facts[0] in texts):
        return facts
    # Without a sample, an email's text is told from a message's payload by its subject.
    is_message = "kind" in draft.keys and not draft.matching(("subject", "title"))
    named = [one for one in texts if (is_message or draft.sample.contents(one)) and _has_json(draft, one)]
    return named or draft.matching(words.LIKE_BODY, BODIES)


def _body(draft: Draft) -> Column | None:
    """Draft the key `body`. Returns its column; None if the payload is built from several."""
    own = [one for one in draft.free.values() if _is_useful(one) and one.name not in draft.id_columns]
    named = _payload_columns(draft, own)
    if not named or {words.plain(one.name) for one in named} >= {"args", "kwargs"}:
        parts = list(draft.taken(named or own))
        draft.set("body", sql(_json_object(parts)), "no single column seems to have the payload")
        return None
    column = next(draft.taken(named))
    is_json = _has_json(draft, column)
    if column.not_null:
        draft.set("body", column.name)
    else:
        draft.set("body", sql(f"coalesce({column.quoted}, {quoted('{}' if is_json else '')})"), "it may be null")
    if not is_json:
        draft.set("otherwise", "raw", f"{column.name} is not JSON, so it is sent as bytes")
    return column


def _kind_in_body(draft: Draft, body: Column) -> bool:
    """Draft the key `kind` from a field that most sampled payloads have. Returns False if there is none."""
    values = [one.value for one in draft.sample.contents(body) if isinstance(one, Parsed)]
    fields = [name for one in values if isinstance(one, dict) for name, value in one.items() if isinstance(value, str)]
    usual = {words.plain(name): name for name in fields if 2 * fields.count(name) > len(values)}
    if name := next((usual[one] for one in words.KIND_IN_BODY if one in usual), None):
        draft.set("kind", sql(f"{_as_json(body, 'json')} ->> {quoted(name)}"), "most jobs have it")
    return name is not None


def _as_json(column: Column, wanted: str) -> str:
    """Return the SQL that converts a column to the `wanted` type, which is json or jsonb."""
    text = f"convert_from({column.quoted}, 'UTF8')" if column.type == "bytea" else column.quoted
    return text if column.type in (wanted, "jsonb") else f"{text}::{wanted}"


def _headers(draft: Draft) -> None:
    column = next(draft.taken(one for one in draft.matching(words.HEADERS, BODIES) if _has_json(draft, one)), None)
    others = draft.take_all(
        lambda one: _is_useful(one) and words.HEADER.search(words.plain(one.name)) and one.name not in draft.id_columns
    )
    parts = [f"jsonb_strip_nulls({_json_object(others)})"] if others else []
    if column:
        # Some languages write an empty map as a list.
        has_lists = any(isinstance(one, Parsed) and one.value == [] for one in draft.sample.contents(column))
        if not others and column.type in JSONS and not has_lists:
            draft.set("headers", column.name)
            return
        own = _as_json(column, "jsonb")
        parts.insert(0, f"case jsonb_typeof({own}) when 'object' then {own} else '{{}}' end")
    if parts:
        draft.set("headers", sql(" || ".join(parts)), "consumers may need these")


def _json_object(columns: Sequence[Column]) -> str:
    return f"jsonb_build_object({', '.join(f'{quoted(one.name)}, {one.quoted}' for one in columns)})"


def _order(draft: Draft) -> None:
    """Draft the order from the index that workers seem to use, or else from the times and the id."""
    keys, columns = draft.keys, draft.definition.columns
    time = keys.get("run_at") or (
        keys.get("created_at") if len(draft.id_columns) > 1 or _has_random_id(draft) else None
    )
    named = [name_of(one) for one in code_tokens(time["sql"])] if isinstance(time, dict) else [time]
    times = [name for name in named if name in columns]
    order = times if len(times) == 1 else list(filter(None, [time]))
    order += [name for name in draft.id_columns if name not in order]
    if priority := keys.get("priority"):
        falling = [
            one.descending[one.columns.index(priority)] for one in draft.definition.indexes if priority in one.columns
        ]
        if falling:
            order.insert(0, "-" * falling[0] + priority)
        else:
            draft.notes.append(
                f'To keep priorities, begin order with "{priority}", or "-{priority}" if high ones run first.'
            )
    if order != [*filter(None, [keys.get("run_at")]), *draft.id_columns]:
        draft.set("order", order, "the order in which your workers take jobs")


def _has_random_id(draft: Draft) -> bool:
    column = draft.definition.columns.get(draft.id_columns[0])
    return column is not None and column.type not in NUMBERS


def _notify(draft: Draft) -> None:
    """Draft how workers hear of a job that returns. If it returns by an insert, their own trigger tells them."""
    triggers = draft.definition.notifying_triggers
    if triggers and draft.keys["done"] != "delete" and (call := _notification(draft, triggers[0])):
        draft.set("notify", call, "what your trigger sends for a new job")
    elif not triggers and draft.sample.channels:
        draft.notes.append(
            f"Sessions listen on {', '.join(draft.sample.channels[:5])}. If those are your workers, set notify, "
            "or they will not hear of jobs that a rollback returns."
        )
    elif not triggers and "run_at" not in draft.keys:  # Workers must poll a table with due times.
        draft.notes.append(
            "If your workers wait for a NOTIFY, set notify, or they will not hear of jobs that a rollback returns."
        )


def _notification(draft: Draft, source: str) -> dict[str, str] | str | None:
    """Return the value of the key `notify` that repeats the notification of a trigger function."""
    if call := re.search(r"(?is)\bpg_notify\s*\(.*?\)(?=\s*;)", source):
        text = re.sub(r"(?i)\bnew\b", "t", " ".join(call[0].split()))
        text = re.sub(
            r"(?i)\btg_op\b", "'INSERT'", re.sub(r"(?i)\btg_table_name\b", lambda _: quoted(draft.table), text)
        )
        tokens = code_tokens(text)
        known = {"t", *draft.definition.columns}
        variables = [
            one
            for before, one, after in zip(tokens, tokens[1:], tokens[2:], strict=False)
            if name_of(one) and name_of(one) not in known and before != ":" and after != "("
        ]
        if not variables:
            return sql(text)
    channel = re.search(r"""(?i)\bpg_notify\s*\(\s*'([^']+)'\s*,|\bnotify\s+"?(\w+)""", source)
    return channel and (channel[1] or channel[2])
