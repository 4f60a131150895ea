"""Reads single expressions of an answer, and explains in the user's terms why PostgreSQL refuses one."""

import re
from collections.abc import Collection
from typing import Final

import psycopg

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.logged_sql import parameters_in, silent_parameters_in
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import REFUSALS, schema_hint
from relay.adopt.libraries.sql_text import code_tokens, name_of, quoted, unwrapped
from relay.adopt.planning.drafts.draft import sql
from relay.errors import ActionRequired

CURRENT_TIME: Final = re.compile(
    r"(?i)(?:(?:now|(?:clock|statement|transaction)_timestamp) ?\(\)|current_timestamp|localtimestamp)"
    r"(?: at time zone '([^']+)')?"
)
"""Matches the current time. The group is its explicit zone."""
_UNQUOTED_TEXT: Final = re.compile(r'"?([^\W\d][\w.:/-]*)"?')


def column_in(draft: BridgeDraft, text: str) -> Column | None:
    """Return the column that an expression consists of; None for any other expression."""
    tokens = code_tokens(unwrapped(text))
    return draft.definition.columns.get(name_of(tokens[0]) or "") if len(tokens) == 1 else None


def source_of(draft: BridgeDraft, text: str) -> str | dict[str, str]:
    """Return an expression as the value of a setting."""
    return column.name if (column := column_in(draft, text)) else sql(unwrapped(text))


def checked_type(draft: BridgeDraft, text: str, name: str = "", allowed_types: Collection[str] = ()) -> str:
    """Return the type of an expression without evaluating it. `name` is what the user has assigned it to."""
    prefix = f"{name}: " if name else ""
    if parameters := silent_parameters_in(text):
        raise ActionRequired(prefix + _parameter_advice(parameters[0]))
    try:
        type_name = draft.trial.type_of(text)
    except (*REFUSALS, psycopg.errors.ReadOnlySqlTransaction) as error:
        raise ActionRequired(prefix + _explanation(text, error)) from None
    if allowed_types and type_name not in allowed_types:
        hint = f"; for a single argument, write jsonb_build_array({text})" if name == "args" else ""
        raise ActionRequired(f"{prefix}expected SQL of type {' or '.join(allowed_types)}, got {type_name}{hint}")
    return type_name


def _parameter_advice(parameter: str) -> str:
    # An error's text is masked from a colon up to an at sign, which may enclose a password.
    return f"replace the parameter {parameter.removeprefix('@')} with its value. For the current time, write now()"


def _explanation(text: str, error: psycopg.Error) -> str:
    message = error.diag.message_primary or ""
    # Some placeholders are also operators, so they are blamed only if the error can be theirs.
    for parameter in parameters_in(text):
        name = parameter.removeprefix("@").lower() if parameter[0] == "@" else parameter[0]
        if isinstance(error, psycopg.errors.SyntaxError) or name in message:
            return _parameter_advice(parameter)
    return message + _hint(text, error)


def _hint(text: str, error: psycopg.Error) -> str:
    if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
        return "; remove the subquery's locking clause"
    if isinstance(error, psycopg.errors.InsufficientPrivilege):
        return "; grant this role, and the relay's, the privilege"
    if match := _UNQUOTED_TEXT.fullmatch(text):
        return f"; if that is a constant, put it in single quotes: {quoted(match[1])}"
    return schema_hint(error)
