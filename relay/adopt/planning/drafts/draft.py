"""Drafts the settings of `[adopt.NAME]` for a custom table, from its definition and sample values.

`Draft` holds the settings so far, and the columns that no setting uses yet. The module `waiting_rows` drafts which rows
are waiting, and `contents` drafts the fields of a job.

A setting is a *guess* if another interpretation is likely, and neither the catalog nor the sample rules it out. Only
guesses get a question, so that users do not learn to ignore the questions.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from re import Pattern
from typing import Any, Final

from relay.adopt.inventory.sample import Sample
from relay.adopt.libraries.custom_table.catalog import Column, Definition
from relay.adopt.libraries.custom_table.checks import NUMBERS, TIMES
from relay.adopt.libraries.custom_table.vocabulary import looks_like_outbox, plain
from relay.adopt.libraries.sql_text import conjunction, names_in
from relay.config.interpolation import strings_of
from relay.config.job_options import options_of_headers

TEXTS: Final = ("text", "character varying", "character")
JSONS: Final = ("json", "jsonb")
TIME_LIKE_TYPES: Final = (*TIMES, *NUMBERS, "numeric", "double precision")
"""The types of a column that can hold a time, including Unix timestamps."""
EPOCH_S: Final = 1e9
"""The threshold above which a number is read as a Unix timestamp, and not as a duration."""
UNITS: Final = ((1e14, "microseconds", " / 1000000.0"), (1e11, "milliseconds", " / 1000.0"), (0.0, "seconds", ""))
"""The units of a Unix timestamp, as (minimum plausible value, name, SQL that converts to seconds)."""


class Draft:
    """The settings that have been drafted for one table so far."""

    question_separator = " "
    """The text between two questions about one setting."""
    infers_mark = True
    """False if the user states which rows wait, so that no column is needed that marks the finished ones."""
    inferred_mark: str | None = None
    """The column that only its values show to mark the finished rows."""

    def __init__(self, table: str, definition: Definition, sample: Sample, *, is_bridge: bool = False) -> None:
        self.is_bridge = is_bridge
        """True if the relay will be the only reader, so that questions about a rollout do not apply."""
        self.payload: Column | None = None
        """The column with the whole payload, if there is one."""
        self.delay: Any = None
        """The time that a bridge's poller passes to Sidekiq as `at`, as a value of `run_at`."""
        self.table = table
        self.definition = definition
        self.sample = sample
        self.is_outbox = looks_like_outbox(table, definition.columns)
        self.keys: dict[str, Any] = {}
        self.guesses: dict[str, str] = {}
        """The question that the user must answer, for each setting that is a guess."""
        self.notes: list[str] = []
        """Questions and remarks for the user that belong to no single setting."""
        self.unused_columns = dict(definition.columns)
        """The columns that no setting uses yet."""
        self.unclear_states: list[Any] = []
        """The known values of the state column whose meaning could not be inferred."""

    def set(self, key: str, value: Any, question: str | None = None) -> None:
        self.keys[key] = value
        if question:
            self.ask(key, question)

    def remove(self, key: str) -> None:
        self.keys.pop(key, None)
        self.guesses.pop(key, None)

    def ask(self, key: str, question: str) -> None:
        """Mark a setting as a guess, and append `question` to its questions."""
        self.guesses[key] = f"{self.guesses.get(key, '')}{self.question_separator}{question}".lstrip()

    def hint(self, key: str, question: str | None) -> None:
        """Ask about a setting that no row contradicts. Only a plan does so, because `relay init` shows the result."""
        if question and not self.is_bridge:
            self.ask(key, question)

    def propose(self, key: str, value: Any, question: str | None) -> None:
        """Like `set`, but the question is only a `hint`."""
        self.set(key, value)
        self.hint(key, question)

    @property
    def has_whole_jobs(self) -> bool:
        """True if the rows say by themselves how Sidekiq runs them."""
        return "active_job" in options_of_headers(self.keys)

    def columns_in(self, value: Any) -> list[Column]:
        """Return the columns that the value of a setting names, or that its SQL reads."""
        names = {name for text in strings_of(value) for name in (text, *names_in(text))}
        return [column for column in self.definition.columns.values() if column.name in names]

    def sql_of(self, value: Any, *, is_condition: bool = False) -> str:
        """Return the SQL for the value of a setting. A text is a column's name, unless the setting is a condition."""
        if isinstance(value, dict):
            return str(value.get("sql"))
        if is_condition:
            return str(value)
        column = self.definition.columns.get(str(value))
        return column.quoted if column else "null"

    def column_of(self, key: str) -> Column | None:
        """Return the column that a setting names or that its SQL reads; None unless there is exactly one."""
        value = self.keys.get(key)
        columns = self.definition.columns
        names = names_in(value["sql"]) if isinstance(value, dict) else [value]
        column_names = columns.keys() & names
        return columns[column_names.pop()] if len(column_names) == 1 else None

    def add_condition(self, condition: str, question: str | None = None) -> None:
        """Add a condition to the setting `where`."""
        terms = [term for term in (self.keys.get("where"), condition) if term]
        self.set("where", conjunction(terms), question)

    def matching(self, names: Sequence[str] | Pattern[str], types: Collection[str] = ()) -> list[Column]:
        """Return the unused columns with one of these names, the likeliest first. An enum counts as text."""
        unused_columns = list(self.unused_columns.values())
        if types:
            unused_columns = [column for column in unused_columns if _type_for_matching(column) in types]
        if isinstance(names, Pattern):
            return sorted(
                (column for column in unused_columns if names.search(plain(column.name))),
                key=lambda column: len(column.name),
            )
        return [column for name in names for column in unused_columns if plain(column.name) == name]

    def take(self, names: Sequence[str] | Pattern[str], types: Collection[str] = ()) -> Column | None:
        """Return the first of the `matching` columns, and mark it as used."""
        return next(self.mark_used(self.matching(names, types)), None)

    def take_all(self, test: Callable[[Column], object]) -> list[Column]:
        return list(self.mark_used([column for column in self.unused_columns.values() if test(column)]))

    def mark_used(self, columns: Iterable[Column]) -> Iterator[Column]:
        """Yield the columns, and mark each as used only when it is yielded. So `next` uses up only the first."""
        return (self.unused_columns.pop(column.name, column) for column in columns)

    def set_column(self, key: str, names: Sequence[str], types: Collection[str] = ()) -> Column | None:
        """Set the setting `key` to the likeliest column with one of these names, and return that column."""
        if column := self.take(names, types):
            self.set(key, column.name)
        return column

    @property
    def id_columns(self) -> list[str]:
        id_setting = self.keys.get("id", "id")
        return [id_setting] if isinstance(id_setting, str) else list(id_setting)

    def times(self, names: Sequence[str] | Pattern[str]) -> list[Column]:
        """Return the `matching` columns that may hold a point in time. Small numbers are assumed to be durations."""
        return [column for column in self.matching(names, TIME_LIKE_TYPES) if self._may_hold_time(column)]

    def _may_hold_time(self, column: Column) -> bool:
        if column.type in TIMES:
            return True
        is_duration = column.type == "smallint" or 1 < self._typical_number(column) < EPOCH_S
        return not is_duration

    def _typical_number(self, column: Column) -> float:
        if largest := self.sample.largest(column):
            return largest
        default = column.default or ""
        return float(default) if default.isdecimal() else 0.0

    def set_time(self, key: str, column: Column) -> None:
        """Set the setting `key` to a time column, converting a Unix timestamp if necessary."""
        if column.type in TIMES:
            self.set(key, column.name)
            return
        max_value = self.sample.largest(column)
        default = (column.default or "").lower()
        if not max_value and (plain(column.name).endswith(("ms", "millis")) or "1000" in default):
            max_value = 1e15 if "1000000" in default else 1e12
        _, unit, division = next(entry for entry in UNITS if max(max_value, 0) >= entry[0])
        is_clear = max_value >= EPOCH_S or "epoch" in default
        question = None if is_clear else f"Does {column.name} count {unit} since 1970?"
        self.set(key, sql(f"to_timestamp({column.quoted}{division})"), question)


def _type_for_matching(column: Column) -> str:
    return "text" if column.labels else column.type


def sql(text: str) -> dict[str, str]:
    """Wrap an SQL expression in the configuration's `{ sql = "..." }` form."""
    return {"sql": text}
