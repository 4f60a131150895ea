"""The answer to the second fact: what happens to a sent row."""

import re
from collections.abc import Sequence
from typing import Any, Final

from relay.adopt.bridge.answers.expressions import CURRENT_TIME, checked_type, column_in
from relay.adopt.bridge.checks.fixed_times import has_logged_time
from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.bridge.poller_sql import assignments, constant, update_clauses
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.adopt.libraries.custom_table.options import NOW, NULL
from relay.adopt.libraries.sql_text import conjuncts
from relay.adopt.planning.drafts.draft import TEXTS, sql
from relay.config.key_paths import nearest
from relay.errors import UsageError

_EXAMPLES: Final = (
    "status = 'sent', sent_at = now(); or else: delete. If your poller leaves its rows as they are, add a column such "
    "as sent_at"
)


def answer_done(draft: BridgeDraft, source: str) -> None:
    """Replace what happens to a sent row. A statement's own WHERE clause only finds the row, so it is ignored."""
    parts = update_clauses(source, draft.relation)
    if "delete" in parts and "set" not in parts:
        draft.answer("done", "delete")
        return
    pairs = assignments(parts.get("set", ""), _EXAMPLES)
    draft.answer("done", {name: _new_value(draft, name, value) for name, value in pairs})
    if not draft.is_as_in_file("done"):
        _ask_about_logged_times(draft, pairs)


def _ask_about_logged_times(draft: BridgeDraft, pairs: Sequence[tuple[str, str]]) -> None:
    """Ask about a constant with which a log may have shown `now()`."""
    if names := [name for name, source in pairs if has_logged_time(source)]:
        question = (
            f"Should every sent row get the same fixed time in {', '.join(names)}? For the current time, write now()"
        )
        draft.doubts["done"] = Doubt(question, stops_script=False)


def _new_value(draft: BridgeDraft, name: str, source: str) -> Any:
    column = draft.definition.columns.get(name)
    now = CURRENT_TIME.fullmatch(source)
    if column is None:
        raise UsageError(f'expected a column ({nearest(name, draft.definition.columns)}), got "{name}"')
    # PostgreSQL reads `a = true and b = 1` as one assignment.
    first_term, *other_terms = map(str.strip, conjuncts(source))
    has_assignment = any(column_in(draft, term.partition("=")[0]) for term in other_terms if "=" in term)
    if has_assignment and (constant(first_term) is not None or not draft.trial.has_type(first_term, "boolean")):
        raise UsageError(f"{name}: expected a comma between two assignments, got AND")
    if column.type in TIMES and now and not now[1]:
        return NOW
    if source.lower() == "null":
        return NULL
    # A literal needs no cast to a text or an enum type, and can be checked better without one.
    value = constant(re.sub(r"""(?<=')::[\w".]+$""", "", source) if column.labels or column.type in TEXTS else source)
    if value not in (None, NOW, NULL):
        return value
    checked_type(draft, source, name)
    return sql(source)
