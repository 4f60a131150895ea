"""Chooses a bridge's `message_id`, and with it the path that its rows take.

A draft's settings hold only the table's own id. The row hash and the mark are added when the file's text is written.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg

from relay.adopt.bridge.checks.trial import Trial, as_sql, check_sql
from relay.adopt.id_styles import IdStyle
from relay.adopt.libraries.custom_table.checks import REFUSALS, TIMES
from relay.adopt.libraries.custom_table.message_ids import RowHash, has_mark, with_mark
from relay.adopt.libraries.custom_table.options import Expression, Source, is_marked, own_id_of, row_hash_in
from relay.adopt.libraries.sql_text import is_one_expression, parenthesized, quoted
from relay.adopt.planning.drafts.draft import TEXTS, Draft, sql
from relay.adopt.polling.sql_transfer import sql_path_obstacle

HASHED_SETTINGS: Final = ("id", "kind", "kind_is", "body")
"""The settings whose values a row hash repeats."""


class IdChoice(NamedTuple):
    """The parts of `message_id` besides the table's own id."""

    row_hash: RowHash | None = None
    """The hash that stands in if the table has no id of its own. It may not cover the latest answers yet."""
    moves_in_sql: bool = False


def parse_message_id(value: Any) -> Source | None:
    """Return the value of the setting as a column or an expression; None if it is neither."""
    if isinstance(value, dict) and isinstance(value.get("sql"), str):
        return Expression(sql=value["sql"])
    return value if isinstance(value, str) else None


def split_message_id(keys: Mapping[str, Any]) -> tuple[dict[str, Any], IdChoice]:
    """Return a file's settings with only the table's own id, and the rest of their `message_id`."""
    message_id = parse_message_id(keys.get("message_id"))
    choice = IdChoice(row_hash_in(message_id), is_marked(message_id))
    own_keys = dict(keys)
    own_id = own_id_of(message_id)
    if own_id is None:
        own_keys.pop("message_id", None)
    elif choice.moves_in_sql:
        own_keys["message_id"] = sql(own_id.sql) if isinstance(own_id, Expression) else own_id
    return own_keys, choice


def join_message_id(draft: Draft, choice: IdChoice) -> dict[str, Any]:
    """Return the draft's settings as the file has them."""
    own_id = draft.keys.get("message_id")
    if own_id is None and choice.row_hash:
        text = _updated(choice.row_hash, draft).sql
        return draft.keys | {"message_id": sql(with_mark(text) if choice.moves_in_sql else text)}
    if own_id is None or not choice.moves_in_sql:
        return dict(draft.keys)
    # A wrong value stays as it is, so that its error names it.
    is_valid = isinstance(parse_message_id(own_id), Expression) or str(own_id) in draft.definition.columns
    if is_valid and not has_mark(draft.sql_of(own_id)):
        return draft.keys | {"message_id": sql(with_mark(draft.sql_of(own_id)))}
    return dict(draft.keys)


def choose_message_id(draft: Draft, trial: Trial, former_style: IdStyle | None) -> IdChoice:
    """Return the choice for a new section. A table that has been bridged keeps its `former_style`."""
    style = former_style
    if style is None:
        is_suitable = _suits_sql_path(draft, trial)
        style = IdStyle(hashes_row=is_suitable, moves_in_sql=is_suitable)
    row_hash = RowHash(_times(draft), _contents(draft)) if style.hashes_row else None
    return IdChoice(row_hash, style.moves_in_sql)


def _times(draft: Draft) -> list[str]:
    """Return the timestamp columns in which a waiting row can have a value."""
    empty_columns = draft.columns_in(draft.keys.get("empty"))
    columns = draft.definition.columns.values()
    return [column.quoted for column in columns if column.type in TIMES and column not in empty_columns]


def _contents(draft: Draft) -> list[str]:
    """Return the SQL of a job's id, kind and body."""

    def term(value: Any) -> str:
        text = draft.sql_of(value)
        return parenthesized(text) if isinstance(value, dict) else text

    keys = draft.keys
    id_value = keys.get("id", "id")
    id_parts = id_value if isinstance(id_value, list) else [id_value]
    kind = term(keys["kind"]) if "kind" in keys else quoted(str(keys.get("kind_is")))
    return [*map(term, id_parts), kind, term(keys.get("body", "payload"))]


def _updated(row_hash: RowHash, draft: Draft) -> RowHash:
    """Return the hash with the table's present timestamps if one is gone, and with the draft's id, kind and body."""
    has_all_times = all(draft.columns_in(time) for time in row_hash.times)
    times = row_hash.times if has_all_times else _times(draft)
    contents = _contents(draft)
    is_covered = set(contents) <= set(row_hash.contents)
    names_no_column = "null" in contents  # The error for that setting is clearer than one for the hash.
    return RowHash(times, row_hash.contents if is_covered or names_no_column else contents)


def _suits_sql_path(draft: Draft, trial: Trial) -> bool:
    keys = draft.keys
    if keys.get("native_workers", "none") != "none":
        return False
    body_type = _type_of(trial, draft.sql_of(keys.get("body", "payload")))
    headers_type = _type_of(trial, draft.sql_of(keys["headers"])) if "headers" in keys else None
    if sql_path_obstacle(trial.conn, body_type, headers_type, keys.get("stay_if", ())):
        return False
    return "message_id" not in keys or _holds_uuids(trial, draft.sql_of(keys["message_id"]))


def _holds_uuids(trial: Trial, source: str) -> bool:
    """Return whether an id is a UUID in all sampled rows. Only Python can hash any other value."""
    type_name = _type_of(trial, source)
    if type_name in TEXTS:
        return trial.any_row(check_sql("is_no_uuid", value=as_sql(source))) is False
    return type_name == "uuid"


def _type_of(trial: Trial, source: str) -> str:
    """Return the type of an expression. The examination explains what is wrong with one that is "invalid"."""
    if is_one_expression(source):
        with suppress(*REFUSALS, psycopg.errors.ReadOnlySqlTransaction):
            return trial.type_of(source)
    return "invalid"
