"""Drafts the settings for a job's contents: its id, kind, payload and headers."""

import re
from collections.abc import Sequence

from relay.adopt.jobs import Parsed
from relay.adopt.libraries.custom_table import large_objects
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import BODIES, NUMBERS
from relay.adopt.libraries.custom_table.unsent_columns import KAFKA_HEADERS
from relay.adopt.libraries.sql_text import code_tokens, name_of, quoted
from relay.adopt.planning.drafts.draft import JSONS, TEXTS, Draft, sql
from relay.adopt.planning.drafts.order import draft_order, prevent_overtaking


def draft_id(draft: Draft) -> None:
    """Add the setting `id` to `draft`, and `message_id` if each job has a UUID of its own."""
    definition = draft.definition
    keys = [key for key in definition.unique_keys() if all(definition.columns[name].not_null for name in key)]
    key = keys[0] if keys else ["id"]
    draft.set(
        "id",
        key[0] if len(key) == 1 else key,
        None if keys else "Which columns tell the rows apart? No index is unique.",
    )
    if len(key) == 1:
        draft.unused_columns.pop(key[0], None)
    uuids = [
        column
        for column in definition.columns.values()
        if column.type == "uuid" and definition.is_unique([column.name])
    ]
    candidates = [column for column in draft.matching(words.MESSAGE_ID) if _may_be_unique(draft, column)]
    if id_column := next(draft.mark_used([*uuids, *candidates]), None):
        is_clear = definition.is_unique([id_column.name]) or draft.sample.spread(id_column).is_unique
        question = f"Does each row have a different {id_column.name}? Consumers drop a message whose id they have seen."
        draft.set("message_id", id_column.name, None if is_clear else question)


def _may_be_unique(draft: Draft, column: Column) -> bool:
    if draft.definition.is_unique([column.name]):
        return True
    return column.type == "uuid" and draft.sample.spread(column).top_count <= 1


def draft_contents(draft: Draft) -> None:
    """Add the settings for a job's contents to `draft`, and list the columns that remain. Call this last."""
    has_kind = _draft_kind(draft) is not None
    topics = draft.matching(words.TOPIC, TEXTS)
    if draft.is_outbox:
        topics += draft.matching(words.LIKE_TOPIC, TEXTS)
    if column := next(draft.mark_used([*draft.matching(words.QUEUE, TEXTS), *topics]), None):
        draft.set("queue", column.name)
        if draft.keys.keys().isdisjoint(("state", "failed", "where")):
            draft.hint("queue", "Does one of the queues keep failed jobs? Then leave it out with where.")
    _draft_key(draft)
    draft.set_column("priority", words.PRIORITY, NUMBERS)
    draft.payload = _draft_body(draft)
    if not has_kind and draft.payload:
        has_kind = _draft_kind_from_body(draft, draft.payload)
    if not has_kind:
        _guess_kind(draft)
    _draft_headers(draft)
    useful_columns = [
        name for name, column in draft.unused_columns.items() if _is_useful(column) and name not in draft.id_columns
    ]
    if draft.is_outbox and "key" in draft.keys:
        prevent_overtaking(draft)
    draft_order(draft)
    if not draft.is_bridge:
        _draft_notify(draft)
    draft.take_all(lambda column: column.name in draft.id_columns)
    if draft.unused_columns:
        draft.set("left_behind", list(draft.unused_columns))
    if useful_columns:
        draft.ask(
            "left_behind", f"Can consumers do without {', '.join(useful_columns)}? If not, add it to body or headers."
        )


def draft_topic(draft: Draft, template: str) -> None:
    """Use the topic column as the event's kind, for a sink that derives the topic from `template`."""
    topic = draft.column_of("queue")
    has_topic_column = topic is not None and _names_topic(topic.name)
    if not (draft.is_outbox or has_topic_column):
        return
    kind = draft.keys.get("kind")
    is_kind_topic = isinstance(kind, str) and _names_topic(kind)
    sink_gets_topic = is_kind_topic or "{header.queue" in template
    if topic and kind and kind != topic.name and not sink_gets_topic:
        # Consumers still need the event's type, so it becomes a header.
        if isinstance(kind, str):
            add_header(draft, draft.definition.columns[kind])
        draft.guesses.pop("kind", None)
        draft.set("kind", topic.name)
    if draft.is_bridge:
        return
    source = draft.keys.get("kind") or draft.keys["kind_is"]
    draft.notes.append(
        f'Which topic do the events go to today? The sink sends them to "{template}", and their kind is '
        f"{source if isinstance(source, str) else source['sql']}. If that is wrong, change kind, or add another sink."
    )


def _names_topic(column: str) -> bool:
    return bool(words.TOPIC.search(words.plain(column)))


def add_header(draft: Draft, column: Column) -> None:
    """Add a column to the drafted headers."""
    parts = [_header_object([column])]
    headers = draft.keys.get("headers")
    if isinstance(headers, str):
        parts.append(_stored_headers_sql(draft.definition.columns[headers]))
    elif headers:
        parts.append(headers["sql"])
    draft.set("headers", sql(" || ".join(parts)))


def _draft_kind(draft: Draft) -> Column | None:
    """Draft `kind`, and return its column. An ambiguously named column is rejected if its values are unique."""
    clear_candidates = draft.matching(words.CLEAR_KIND, TEXTS)
    candidates = (
        column
        for column in draft.matching(words.KIND, TEXTS)
        if column in clear_candidates or not draft.sample.spread(column).is_unique
    )
    if column := next(draft.mark_used(candidates), None):
        is_clear = clear_candidates == [column] or (not clear_candidates and draft.sample.spread(column).is_skewed)
        draft.set("kind", column.name, None if is_clear else f"Does {column.name} say what kind of message a row is?")
    return column


def _guess_kind(draft: Draft) -> None:
    """Draft the kind of a table in which neither a column's name nor the payload shows it."""
    # A nullable column such as `worker` may name the claiming process instead, so require NOT NULL.
    candidates = [column for column in draft.matching(words.LIKE_KIND, TEXTS) if column.not_null]
    column = next(draft.mark_used(candidates), None)
    name = column.name if column else draft.keys.get("queue")
    question = "Does this say what kind of message a row is? If not, set kind to the column that has it."
    if name:
        draft.set("kind", name, question)
    else:
        draft.set("kind_is", draft.table, question)


def _draft_key(draft: Draft) -> None:
    """Draft the setting `key`.

    A cut-over moves either all jobs of a key or none, so a column with few values would skew the rollout percentage.
    """
    candidates = draft.matching(words.KEY)
    if "key" in draft.keys or not candidates:
        return
    column = candidates[0]
    spread = draft.sample.spread(column)
    name = column.name
    # Outside an outbox, a column named just `key` often holds the name of a queue.
    is_clear = words.plain(name) != "key" or bool(words.OUTBOX.search(words.plain(draft.table)))
    question = f"Must jobs with the same {name} run in order? If not, remove this line."
    if is_clear or spread.is_varied:
        is_skewed = spread.is_skewed
        if is_skewed:
            question += (
                f" One value has {spread.top_count:,} of {spread.rows:,} rows, so the real share can be far off."
            )
        draft.propose("key", draft.unused_columns.pop(name).name, None if is_clear and not is_skewed else question)
        return
    remedy = f'If rows with the same {name} must stay in order, set key = "{name}".'
    if "queue" not in draft.keys and column.type in TEXTS and not draft.definition.is_unique([name]):
        draft.propose("queue", draft.unused_columns.pop(name).name, f"Is {name} the name of a queue? {remedy}")
    else:
        draft.notes.append(f"The sample shows few values of {name}, or none. {remedy}")


def _has_json(draft: Draft, column: Column) -> bool:
    """Return whether most sampled values of a column are JSON, or there are none."""
    contents = draft.sample.contents(column)
    return 2 * sum(isinstance(content, Parsed) for content in contents) >= len(contents)


def _is_useful(column: Column) -> bool:
    return not words.BOOKKEEPING.search(words.plain(column.name))


def _payload_columns(draft: Draft, data_columns: Sequence[Column]) -> list[Column]:
    """Return the columns that may hold a job's whole payload, the likeliest first."""
    if any(words.ADDRESSEE.search(words.plain(column.name)) for column in data_columns):
        return []
    if candidates := draft.matching(words.BODY, BODIES) or draft.matching(words.BODY_OR_TEXT, (*JSONS, "bytea")):
        return candidates
    texts = draft.matching(words.BODY_OR_TEXT, TEXTS)
    content_columns = [
        column
        for column in data_columns
        if not (words.HEADER.search(words.plain(column.name)) or words.plain(column.name) in words.HEADERS)
    ]
    if len(content_columns) == 1 and (content_columns[0].type in JSONS or content_columns[0] in texts):
        return content_columns
    # Without sample rows, a subject or title column is the only sign that the text is an email and not a payload.
    is_message = "kind" in draft.keys and not draft.matching(("subject", "title"))
    candidates = [
        column for column in texts if (is_message or draft.sample.contents(column)) and _has_json(draft, column)
    ]
    return candidates or draft.matching(words.LIKE_BODY, BODIES)


def _draft_body(draft: Draft) -> Column | None:
    """Draft the setting `body`. Returns its column; None if the payload is built from several, or is a large object."""
    data_columns = [
        column for column in draft.unused_columns.values() if _is_useful(column) and column.name not in draft.id_columns
    ]
    candidates = _payload_columns(draft, data_columns)
    if candidates:
        likely_columns = candidates[:1]
    elif len(data_columns) == 1:
        likely_columns = data_columns
    else:
        likely_columns = [column for column in data_columns if words.is_body(column.name)]
    if large_object_column := next(draft.mark_used(filter(draft.sample.has_large_objects, likely_columns)), None):
        question = f"Is the large object the whole payload, in JSON, and may the relay read it? {large_objects.GUIDE}"
        draft.set("body", sql(large_objects.content_of(large_object_column)), question)
        return None
    has_split_arguments = {"args", "kwargs"} <= {words.plain(column.name) for column in candidates}
    if not candidates or has_split_arguments:
        columns = candidates or data_columns
        parts = list(draft.mark_used(column for column in columns if not draft.sample.has_large_objects(column)))
        draft.set("body", sql(_json_object(parts)), "Is this the payload that your consumers expect?")
        return None
    column = next(draft.mark_used(candidates))
    is_json = _has_json(draft, column)
    if column.not_null:
        draft.set("body", column.name)
    else:
        empty_payload = "{}" if is_json else ""
        draft.set("body", sql(f"coalesce({column.quoted}, {quoted(empty_payload)})"))
    if len(candidates) > 1:
        draft.ask("body", f"Is the whole payload in {column.name}, and none of it in {candidates[1].name}?")
    if not is_json:
        draft.set("otherwise", "raw")
    return column


def draft_format(draft: Draft, *, sends_bytes: bool) -> None:
    """Handle a payload column whose format is unknown, because it has neither a JSON type nor values."""
    column = draft.payload
    if column is None or column.type in JSONS or draft.sample.contents(column):
        return
    if sends_bytes:
        draft.set("otherwise", "raw")
    else:
        draft.ask("body", f'Does {column.name} hold JSON? If not, set otherwise = "raw".')
    if column.type in TEXTS:
        draft.hint("body", f"Is {column.name} mapped with JPA's @Lob? Then see {large_objects.GUIDE}")


def _draft_kind_from_body(draft: Draft, body: Column) -> bool:
    """Draft the setting `kind` from a field that most sampled payloads have. Returns False if there is none."""
    values = [content.value for content in draft.sample.contents(body) if isinstance(content, Parsed)]
    objects = [value for value in values if isinstance(value, dict)]
    fields = [name for payload in objects for name, value in payload.items() if isinstance(value, str)]
    common_fields = {words.plain(name): name for name in fields if 2 * fields.count(name) > len(values)}
    if name := next((common_fields[word] for word in words.KIND_IN_BODY if word in common_fields), None):
        is_clear = fields.count(name) == len(values) and words.plain(name) in words.CLEAR_KIND
        question = None if is_clear else f"Does the payload's field {name} say what kind of message a row is?"
        draft.set("kind", sql(f"{as_json(body, 'json')} ->> {quoted(name)}"), question)
    return name is not None


def as_json(column: Column, json_type: str) -> str:
    """Return the SQL that converts a column to the `json_type` type, which is json or jsonb."""
    text = f"convert_from({column.quoted}, 'UTF8')" if column.type == "bytea" else column.quoted
    return text if column.type in (json_type, "jsonb") else f"{text}::{json_type}"


def _draft_headers(draft: Draft) -> None:
    candidates = [
        column for column in draft.matching(words.HEADERS, BODIES) if not draft.sample.has_large_objects(column)
    ]
    column = next(draft.mark_used(column for column in candidates if _has_json(draft, column)), None)
    header_columns = draft.take_all(
        lambda column: (
            _is_useful(column) and words.HEADER.search(words.plain(column.name)) and column.name not in draft.id_columns
        )
    )
    parts = [f"jsonb_strip_nulls({_header_object(header_columns)})"] if header_columns else []
    if column:
        # Some languages write an empty map as a list.
        has_lists = any(
            isinstance(content, Parsed) and content.value == [] for content in draft.sample.contents(column)
        )
        if not header_columns and column.type in JSONS and not has_lists:
            draft.set("headers", column.name)
            return
        parts.insert(0, _stored_headers_sql(column))
    if parts:
        draft.set("headers", sql(" || ".join(parts)))


def _stored_headers_sql(column: Column) -> str:
    json_sql = as_json(column, "jsonb")
    return f"case jsonb_typeof({json_sql}) when 'object' then {json_sql} else '{{}}' end"


def _json_object(columns: Sequence[Column]) -> str:
    arguments = ", ".join(f"{quoted(column.name)}, {column.quoted}" for column in columns)
    return f"jsonb_build_object({arguments})"


def _header_object(columns: Sequence[Column]) -> str:
    """Return the SQL of headers with these columns. A name that the Kafka sink would overwrite gets a prefix."""
    return _json_object(
        [
            column._replace(name=f"native_{column.name}") if column.name in KAFKA_HEADERS else column
            for column in columns
        ]
    )


def _draft_notify(draft: Draft) -> None:
    """Draft `notify`, which wakes workers after a rollback. A reinserted row fires the table's own trigger instead."""
    triggers = draft.definition.notifying_triggers
    if triggers:
        if draft.keys["done"] == "delete":
            return
        if call := _notification(draft, triggers[0]):
            question = "Does a job's id on this channel wake your workers? If not, give the whole call as SQL."
            draft.set("notify", call, question if isinstance(call, str) else None)
    elif draft.sample.channels:
        draft.notes.append(
            f"Are the sessions that listen on {', '.join(draft.sample.channels[:5])} your workers? Then set notify, "
            "or they will not hear of jobs that a rollback returns."
        )
    # Workers have to poll a table that has due times, so the question matters only without `run_at`.
    elif "run_at" not in draft.keys and not draft.is_outbox:
        draft.notes.append(
            "Do your workers wait for a NOTIFY? Then set notify, or they will not hear of jobs that a rollback returns."
        )


def _notification(draft: Draft, source: str) -> dict[str, str] | str | None:
    """Return the value of the setting `notify` that repeats the notification of a trigger function."""
    if call := re.search(r"(?is)\bpg_notify\s*\(.*?\)(?=\s*;)", source):
        text = re.sub(r"(?i)\bnew\b", "t", " ".join(call[0].split()))
        text = re.sub(r"(?i)\btg_table_name\b", lambda _: quoted(draft.table), text)
        text = re.sub(r"(?i)\btg_op\b", "'INSERT'", text)
        if not _has_variables(draft, text):
            return sql(text)
    channel = re.search(r"""(?i)\bpg_notify\s*\(\s*'([^']+)'\s*,|\bnotify\s+"?(\w+)""", source)
    if channel is None:
        return None
    return channel[1] or channel[2]


def _has_variables(draft: Draft, call: str) -> bool:
    """Return whether a call has a name that is neither the row, a column, a type nor a function."""
    tokens = code_tokens(call)
    known_names = {"t", *draft.definition.columns}
    for previous_word, token, next_word in zip(tokens, tokens[1:], tokens[2:], strict=False):
        name = name_of(token)
        is_type_or_function = previous_word == ":" or next_word == "("
        if name and name not in known_names and not is_type_or_function:
            return True
    return False
