"""Writes the SQL that keeps a Kafka record's binary key and headers, and its tombstones, as the poller sent them."""

import json
from collections.abc import Mapping
from typing import Any, Final

from relay.adopt.libraries.custom_table.trials.trial import Trial, as_sql, check_sql
from relay.adopt.libraries.sql_text import Reference, code_tokens, name_of, quoted, split_at, substitute, unwrapped
from relay.adopt.planning.drafts.draft import Draft, sql
from relay.adopt.planning.drafts.drafting import sends_bytes

_TOMBSTONE_HEADER: Final = quoted(json.dumps({"kafka.tombstone": True}))


def key_as_text(trial: Trial, key: str) -> str:
    """Return SQL for the bytes of a binary key as text. Any other key is returned as it is."""
    return _as_text(trial, key) if trial.type_of(key) == "bytea" else key


def headers_as_text(trial: Trial, headers: str) -> str:
    """Return the SQL of a JSON object in which the values of binary columns are their bytes as text."""

    def convert(reference: Reference) -> str | None:
        column = trial.definition.columns.get(reference.name)
        follows_name = reference.before[-1:] == [","] and reference.before[0].startswith("'")
        is_value = follows_name and reference.after[:1] in ([","], [")"])
        return _as_text(trial, reference.text) if column and column.type == "bytea" and is_value else None

    return substitute(headers, convert)


def _as_text(trial: Trial, value: str) -> str:
    # Keys and headers are UTF-8 text in the outbox. Other bytes stay as they are, and the examination reports them.
    is_text = trial.any_row(check_sql("fails_as_text", value=as_sql(value))) is False
    return f"convert_from({value}, 'UTF8')" if is_text else value


def add_tombstones(draft: Draft, sink: Mapping[str, Any]) -> None:
    """Send a tombstone for a row that has a key, if the body is a column and is null."""
    keys = draft.keys
    column = draft.column_of("body") if isinstance(keys.get("body"), str) else None
    if column is None or column.not_null or "key" not in keys or not sends_bytes(sink):
        return
    is_tombstone = f"{column.quoted} is null and ({draft.sql_of(keys['key'])}) is not null"
    cast = "" if column.type == "bytea" else "::text"
    keys["body"] = sql(f"case when {is_tombstone} then '' else {column.quoted}{cast} end")
    keys["headers"] = sql(_headers_sql(is_tombstone, draft.sql_of(keys.get("headers"))))
    keys["otherwise"] = "raw"


def remove_tombstones(keys: dict[str, Any]) -> bool:
    """Undo `add_tombstones` in an adoption's settings. Returns False if they are not its result."""
    body = _branches(keys.get("body"))
    headers = _branches(keys.get("headers"))
    own_headers = headers.get("else", "").removesuffix("::text")[1:-1]
    if body.get("then") != "''" or keys.get("headers") != sql(_headers_sql(body.get("when", ""), own_headers)):
        return False
    keys["body"] = _setting_of(body.get("else", "").removesuffix("::text"))
    keys["headers"] = _setting_of(own_headers)
    if own_headers == "null":
        del keys["headers"]
    return True


def _headers_sql(is_tombstone: str, headers: str) -> str:
    own_headers = "" if headers == "null" else f"coalesce(nullif(({headers})::jsonb, 'null'), '{{}}') || "
    return f"case when {is_tombstone} then ({own_headers}{_TOMBSTONE_HEADER})::text else ({headers})::text end"


def _branches(setting: Any) -> dict[str, str]:
    """Return the parts of a setting that is a CASE expression, by keyword."""
    source = str(setting.get("sql")) if isinstance(setting, dict) else ""
    return dict(split_at(source.removeprefix("case ").removesuffix(" end"), "when", "then", "else"))


def _setting_of(source: str) -> str | dict[str, str]:
    tokens = code_tokens(source)
    return (name_of(tokens[0]) if len(tokens) == 1 else None) or sql(unwrapped(source))
