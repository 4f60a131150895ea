"""The part of a draft that says what a job consists of: its id, kind, payload and headers."""

from __future__ import annotations

import re
from collections.abc import Sequence

from relay.adopt.jobs import Parsed
from relay.adopt.libraries.custom_table import large_objects
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import BODIES, NUMBERS
from relay.adopt.libraries.custom_table.unsent_columns import KAFKA_HEADERS
from relay.adopt.libraries.sql_text import code_tokens, name_of
from relay.adopt.planning.drafts.draft import JSONS, TEXTS, Draft, quoted, sql
from relay.adopt.planning.drafts.order import draft_order


def draft_id(draft: Draft) -> None:
    """Add the key `id` to `draft`, and `message_id` if each job has a UUID of its own."""
    definition = draft.definition
    keys = [key for key in definition.unique_keys() if all(definition.columns[name].not_null for name in key)]
    key = keys[0] if keys else ["id"]
    draft.set(
        "id",
        key[0] if len(key) == 1 else key,
        None if keys else "Which columns tell the rows apart? No index is unique.",
    )
    if len(key) == 1:
        draft.free.pop(key[0], None)
    uuids = [one for one in definition.columns.values() if one.type == "uuid" and definition.is_unique([one.name])]
    named = [
        one
        for one in draft.matching(words.MESSAGE_ID)
        if definition.is_unique([one.name]) or (one.type == "uuid" and draft.sample.spread(one).most <= 1)
    ]
    if own := next(draft.taken([*uuids, *named]), None):
        is_clear = definition.is_unique([own.name]) or draft.sample.spread(own).is_unique
        question = f"Does each job have another {own.name}? Consumers drop a job whose id they have seen."
        draft.set("message_id", own.name, None if is_clear else question)


def draft_contents(draft: Draft) -> None:
    """Add the keys about a job's contents to `draft`, and list the columns that remain. Call this last."""
    kind = _kind(draft)
    topics = [*draft.matching(words.TOPIC, TEXTS), *draft.matching(words.LIKE_TOPIC if draft.is_outbox else (), TEXTS)]
    if column := next(draft.taken([*draft.matching(words.QUEUE, TEXTS), *topics]), None):
        draft.set("queue", column.name)
        if not {"state", "failed", "where"} & draft.keys.keys():
            draft.ask("queue", "Does one of the queues keep failed jobs? Then leave it out with where.")
    _key(draft)
    draft.set_column("priority", words.PRIORITY, NUMBERS)
    body = draft.payload = _body(draft)
    if kind is None and not (body and _kind_in_body(draft, body)):
        # A column that names the claiming process would be null in a new row.
        like_kind = next(
            draft.taken(column for column in draft.matching(words.LIKE_KIND, TEXTS) if column.not_null), None
        )
        name = like_kind.name if like_kind else draft.keys.get("queue")
        question = "Is this the job's class or the event's type? If not, set kind to the column that has it."
        draft.set("kind" if name else "kind_is", name or draft.table, question)
    _headers(draft)
    useful = [name for name, column in draft.free.items() if _is_useful(column) and name not in draft.id_columns]
    draft_order(draft)
    if not draft.is_bridge:
        _notify(draft)
    draft.take_all(lambda one: one.name in draft.id_columns)
    if draft.free:
        draft.set("left_behind", list(draft.free))
    if useful:
        draft.ask("left_behind", f"Can consumers do without {', '.join(useful)}? If not, add it to body or headers.")


def draft_topic(draft: Draft, template: str) -> None:
    """Make the column with an event's topic its kind, for a sink that derives the topic from `template`."""
    keys, topic, kind = draft.keys, draft.column_of("queue"), draft.keys.get("kind")
    if not (draft.is_outbox or (topic and words.TOPIC.search(words.plain(topic.name)))):
        return
    is_kind_topic = isinstance(kind, str) and words.TOPIC.search(words.plain(kind))
    if topic and kind and kind != topic.name and not is_kind_topic and "{header.queue" not in template:
        # Consumers still need the event's type, so it becomes a header.
        if isinstance(kind, str):
            add_header(draft, draft.definition.columns[kind])
        draft.guesses.pop("kind", None)
        draft.set("kind", topic.name)
    if draft.is_bridge:
        return
    source = keys.get("kind") or keys["kind_is"]
    draft.notes.append(
        f'Which topic do the events go to today? The sink sends them to "{template}", and their kind is '
        f"{source if isinstance(source, str) else source['sql']}. If that is wrong, change kind, or add another sink."
    )


def add_header(draft: Draft, column: Column) -> None:
    """Add a column to the drafted headers."""
    parts = [_header_object([column])]
    if isinstance(headers := draft.keys.get("headers"), str):
        parts.append(_own_headers(draft.definition.columns[headers]))
    elif headers:
        parts.append(headers["sql"])
    draft.set("headers", sql(" || ".join(parts)))


def _kind(draft: Draft) -> Column | None:
    """Draft the key `kind`, and return its column. A column in which each job has its own value has no kinds."""
    clear = draft.matching(words.CLEAR_KIND, TEXTS)
    named = (one for one in draft.matching(words.KIND, TEXTS) if one in clear or not draft.sample.spread(one).is_unique)
    if column := next(draft.taken(named), None):
        is_clear = clear == [column] or (not clear and draft.sample.spread(column).is_lumpy)
        draft.set("kind", column.name, None if is_clear else f"Does {column.name} say which code runs a job?")
    return column


def _key(draft: Draft) -> None:
    """Draft the key `key`. All jobs of a key stay on one side, so a column with few values would undo the share."""
    if "key" in draft.keys or (column := next(iter(draft.matching(words.KEY)), None)) is None:
        return
    spread, name = draft.sample.spread(column), column.name
    # Outside an outbox, a plain `key` is as often the name of a queue.
    is_clear = words.plain(name) != "key" or bool(words.OUTBOX.search(words.plain(draft.table)))
    question = f"Must jobs with the same {name} run in order? If not, remove this line."
    if is_clear or spread.is_varied:
        is_lumpy = spread.is_lumpy and not draft.is_bridge
        if is_lumpy:
            question += f" One value has {spread.most:,} of {spread.rows:,} rows, so the real share can be far off."
        draft.set("key", draft.free.pop(name).name, None if is_clear and not is_lumpy else question)
        return
    remedy = f'If jobs with the same {name} must run in order, set key = "{name}".'
    if "queue" not in draft.keys and column.type in TEXTS and not draft.definition.is_unique([name]):
        draft.set("queue", draft.free.pop(name).name, f"Is {name} the name of a queue? {remedy}")
    else:
        draft.notes.append(f"What does {name} mean? The sample shows few values, or none. {remedy}")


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
    """Draft the key `body`. Returns its column; None if the payload is built from several, or is a large object."""
    own = [one for one in draft.free.values() if _is_useful(one) and one.name not in draft.id_columns]
    named = _payload_columns(draft, own)
    likely = named[:1] or [one for one in own if words.is_body(one.name) or len(own) == 1]
    if large := next(draft.taken(filter(draft.sample.has_large_objects, likely)), None):
        question = f"Is the large object the whole payload, in JSON, and may the relay read it? {large_objects.GUIDE}"
        draft.set("body", sql(large_objects.content_of(large)), question)
        return None
    if not named or {words.plain(one.name) for one in named} >= {"args", "kwargs"}:
        parts = list(draft.taken(one for one in named or own if not draft.sample.has_large_objects(one)))
        draft.set("body", sql(_json_object(parts)), "Is this the payload that your consumers expect?")
        return None
    column = next(draft.taken(named))
    is_json = _has_json(draft, column)
    if column.not_null:
        draft.set("body", column.name)
    else:
        draft.set("body", sql(f"coalesce({column.quoted}, {quoted('{}' if is_json else '')})"))
    if len(named) > 1:
        draft.ask("body", f"Is the whole payload in {column.name}, and none of it in {named[1].name}?")
    if not is_json:
        draft.set("otherwise", "raw")
    elif column.type not in JSONS and not draft.sample.contents(column):
        draft.ask("body", f'Does {column.name} hold JSON? If not, set otherwise = "raw".')
        if column.type in TEXTS:
            draft.ask("body", f"If it is mapped with JPA's @Lob, see {large_objects.GUIDE}")
    return column


def _kind_in_body(draft: Draft, body: Column) -> bool:
    """Draft the key `kind` from a field that most sampled payloads have. Returns False if there is none."""
    values = [one.value for one in draft.sample.contents(body) if isinstance(one, Parsed)]
    fields = [name for one in values if isinstance(one, dict) for name, value in one.items() if isinstance(value, str)]
    usual = {words.plain(name): name for name in fields if 2 * fields.count(name) > len(values)}
    if name := next((usual[one] for one in words.KIND_IN_BODY if one in usual), None):
        is_clear = fields.count(name) == len(values) and words.plain(name) in words.CLEAR_KIND
        question = None if is_clear else f"Does the payload's field {name} say which code runs a job?"
        draft.set("kind", sql(f"{as_json(body, 'json')} ->> {quoted(name)}"), question)
    return name is not None


def as_json(column: Column, wanted: str) -> str:
    """Return the SQL that converts a column to the `wanted` type, which is json or jsonb."""
    text = f"convert_from({column.quoted}, 'UTF8')" if column.type == "bytea" else column.quoted
    return text if column.type in (wanted, "jsonb") else f"{text}::{wanted}"


def _headers(draft: Draft) -> None:
    named = [one for one in draft.matching(words.HEADERS, BODIES) if not draft.sample.has_large_objects(one)]
    column = next(draft.taken(one for one in named if _has_json(draft, one)), None)
    others = draft.take_all(
        lambda one: _is_useful(one) and words.HEADER.search(words.plain(one.name)) and one.name not in draft.id_columns
    )
    parts = [f"jsonb_strip_nulls({_header_object(others)})"] if others else []
    if column:
        # Some languages write an empty map as a list.
        has_lists = any(isinstance(one, Parsed) and one.value == [] for one in draft.sample.contents(column))
        if not others and column.type in JSONS and not has_lists:
            draft.set("headers", column.name)
            return
        parts.insert(0, _own_headers(column))
    if parts:
        draft.set("headers", sql(" || ".join(parts)))


def _own_headers(column: Column) -> str:
    own = as_json(column, "jsonb")
    return f"case jsonb_typeof({own}) when 'object' then {own} else '{{}}' end"


def _json_object(columns: Sequence[Column]) -> str:
    return f"jsonb_build_object({', '.join(f'{quoted(one.name)}, {one.quoted}' for one in columns)})"


def _header_object(columns: Sequence[Column]) -> str:
    """Return the SQL of headers with these columns. A name that the Kafka sink would overwrite gets a prefix."""
    return _json_object(
        [
            column._replace(name=f"native_{column.name}") if column.name in KAFKA_HEADERS else column
            for column in columns
        ]
    )


def _notify(draft: Draft) -> None:
    """Draft how workers hear of a job that returns. If it returns by an insert, their own trigger tells them."""
    triggers = draft.definition.notifying_triggers
    if triggers and draft.keys["done"] != "delete" and (call := _notification(draft, triggers[0])):
        question = "Does a job's id on this channel wake your workers? If not, give the whole call as SQL."
        draft.set("notify", call, question if isinstance(call, str) else None)
    elif not triggers and draft.sample.channels:
        draft.notes.append(
            f"Are the sessions that listen on {', '.join(draft.sample.channels[:5])} your workers? Then set notify, "
            "or they will not hear of jobs that a rollback returns."
        )
    # Workers must poll a table with due times.
    elif not triggers and "run_at" not in draft.keys and not draft.is_outbox:
        draft.notes.append(
            "Do your workers wait for a NOTIFY? Then set notify, or they will not hear of jobs that a rollback returns."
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
