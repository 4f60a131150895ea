"""Drafts the configuration of a bridge, and decides which guesses the user must confirm."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from relay.adopt.inventory.obstacles import relation_problem
from relay.adopt.inventory.sample import Sample
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import read_definition
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.planning import plan_sinks
from relay.adopt.planning.capture import read_metadata
from relay.adopt.planning.drafts.draft import Draft
from relay.adopt.planning.drafts.drafting import draft_columns, fit_to_sink
from relay.adopt.planning.drafts.outbox import IS_CAPTURED, first_warning
from relay.adopt.planning.toml_text import escaped, section
from relay.basics.statements import statement
from relay.config.interpolation import strings_of
from relay.database.connection import Database
from relay.errors import ActionRequired

SINK_PREFIX: Final = "sink."
"""The prefix of an answer that is a setting of the sink, and not of the adoption."""
_HARMLESS_SETTINGS: Final = frozenset(
    {"waiting", "failed", "empty", "key", "priority", "order", "attempts", "max_attempts", "queue"}
)
"""The settings for which a wrong guess loses no data. At worst, rows stay in the table or are sent out of order."""


@dataclass
class BridgeDraft:
    adoption: dict[str, Any]
    """The settings of `[adopt.NAME]` that describe the table."""
    sink: dict[str, Any]
    questions: dict[str, str]
    """The guesses that could lose data, each as a question, by setting."""
    notes: list[str]

    def value_of(self, setting: str) -> Any:
        is_sink_setting = setting.startswith(SINK_PREFIX)
        return (self.sink if is_sink_setting else self.adoption).get(setting.removeprefix(SINK_PREFIX))

    def toml(self, name: str, table: tuple[str, str], configured_sink: str | None) -> str:
        """Return the sections to add to the configuration."""
        location = {**({} if table[0] == "public" else {"schema": table[0]}), "table": table[1]}
        common_settings = {"library": "table", **location, "sink": configured_sink or name, "native_workers": "none"}
        comments = {"native_workers": "The relay is the only reader of this table."}
        adoption = section(f"adopt.{name}", escaped({**common_settings, **self.adoption}), comments)
        return adoption if configured_sink else f"{section(f'sinks.{name}', self.sink)}\n{adoption}"


def draft_bridge(
    database: Database,
    table: tuple[str, str],
    sink: Mapping[str, Any],
    answers: Mapping[str, Any],
    *,
    is_new_sink: bool,
) -> BridgeDraft:
    """Infer the settings of a bridge to `sink`. `answers` override them, and an empty answer removes a setting.

    Raises:
        ActionRequired: the table cannot be bridged.
    """
    adoption_answers = {name: value for name, value in answers.items() if not name.startswith(SINK_PREFIX)}
    sink = dict(sink)
    for name in (name for name in answers if name not in adoption_answers):
        setting, _, option = name.removeprefix(SINK_PREFIX).partition(".")
        other_options = sink[setting] if isinstance(sink.get(setting), dict) else {}
        sink[setting] = {**other_options, option: answers[name]} if option else answers[name]
    with database.transaction() as conn:
        sample = Sample(conn, table)
        conn.execute(statement("adopt/inventory/report/begin"))
        definition = read_definition(conn, table)
        if definition is None or relation_problem(conn, table):
            raise ActionRequired(f"expected {'.'.join(table)} to be a table of this database, and not a view")
        if read_metadata(conn, table).is_captured:
            raise ActionRequired(IS_CAPTURED)
        draft = Draft(table[1], definition, sample, is_bridge=True)
        if isinstance(key := adoption_answers.get("key"), str) and key in definition.columns:
            draft.set("key", key)  # The drafted order depends on the key.
        draft_columns(draft)
        fit_to_sink(draft, sink)
    if definition.runs_untrusted_code(" ".join(strings_of(draft.keys))):
        raise ActionRequired("the draft would run casts or functions of the table's owner: see relay adopt plan")
    warning = first_warning(draft) if draft.is_outbox else None
    _apply_answers(draft, adoption_answers)
    harmless_settings = _HARMLESS_SETTINGS | ({"done"} if draft.keys.get("done", "delete") != "delete" else set())
    harmless_settings -= {"waiting"} if draft.keys.get("waiting") == [] else set()
    questions = {name: text for name, text in draft.guesses.items() if name not in harmless_settings}
    notes = [*filter(None, [warning]), *draft.notes]
    notes += [f"{name}: {text}" for name, text in draft.guesses.items() if name in harmless_settings]
    if sink["type"] == "kafka" and "key" not in draft.keys:
        notes.append("Must some events stay in order? Without a key, they can arrive in any order: --set key=COLUMN")
    elif sink["type"] == "kafka" and is_new_sink:
        sink.setdefault("order", "key")
    if (
        sink["type"] == "sidekiq"
        and is_new_sink
        and "active_job" not in sink
        and isinstance(draft.keys.get("kind"), str)
    ):
        notes.append("Are these Active Job classes, and not plain Sidekiq jobs? Then add --set sink.active_job=true")
    kind = words.plain(str(draft.keys.get("kind")))
    names_topic = words.TOPIC.search(kind) or kind in words.LIKE_TOPIC
    if sink["type"] == "kafka" and names_topic:
        questions.pop("kind", None)
    elif sink["type"] == "kafka" and is_new_sink and "topic" not in sink:
        sink["topic"] = plan_sinks.topic_template(sink)
        questions["sink.topic"] = "Do your consumers read one topic for each kind? No column seems to name a topic."
    return BridgeDraft(draft.keys, {name: value for name, value in sink.items() if value != ""}, questions, notes)


def _apply_answers(draft: Draft, answers: Mapping[str, Any]) -> None:
    def columns_in(settings: Any) -> set[str]:
        return {name for text in strings_of(settings) for name in (text, *names_in(text))} & set(
            draft.definition.columns
        )

    left_behind = draft.keys.pop("left_behind", [])
    drafted_columns = columns_in(draft.keys)
    for name, value in answers.items():
        draft.remove({"kind": "kind_is", "kind_is": "kind"}.get(name, name))
        draft.remove(name)
        if value != "":
            draft.set(name, value)
    if columns_in(draft.keys.get("headers")) <= columns_in(answers.get("body")):
        draft.guesses.pop("headers", None)
    if "left_behind" in answers:
        return
    # An answer can start using a column, or replace the only setting that used one, so `left_behind` is recomputed.
    done_setting = draft.keys.get("done")
    used_columns = columns_in(draft.keys).union(done_setting if isinstance(done_setting, dict) else ())
    displaced_columns = sorted(drafted_columns - used_columns)
    left_behind = [name for name in (*left_behind, *displaced_columns) if name not in used_columns]
    earlier_question = draft.guesses.pop("left_behind", None)
    useful_columns = [name for name in left_behind if not words.BOOKKEEPING.search(words.plain(name))]
    if left_behind:
        draft.set("left_behind", left_behind)
    if useful_columns and (earlier_question or displaced_columns):
        draft.ask("left_behind", f"Can consumers do without {', '.join(useful_columns)}? If not, add it to body.")
