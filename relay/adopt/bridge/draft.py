"""The settings of a bridge while `relay init` works on them: inferred or configured at first, and then answered."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from typing import Any, Final, NamedTuple, Self

import psycopg

from relay.adopt.bridge import kafka_parts
from relay.adopt.inventory.obstacles import relation_problem
from relay.adopt.inventory.sample import Sample
from relay.adopt.jobs import Parsed, parse
from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import read_definition
from relay.adopt.libraries.custom_table.options import Expression, can_change
from relay.adopt.libraries.custom_table.trials.trial import Trial
from relay.adopt.libraries.table_locks import enter_zone
from relay.adopt.planning.capture import read_metadata
from relay.adopt.planning.drafts.contents import as_json
from relay.adopt.planning.drafts.draft import Draft, sql
from relay.adopt.planning.drafts.drafting import draft_columns, fit_to_sink
from relay.adopt.planning.drafts.outbox import IS_CAPTURED, SENDS_BY_ITSELF, first_warning
from relay.adopt.planning.drafts.time_zone import draft_time_zone
from relay.basics.statements import statement
from relay.config.interpolation import strings_of
from relay.database.connection import Database
from relay.errors import ActionRequired, UsageError

SINK_PREFIX: Final = "sink."
"""The prefix of an answer that is a setting of the sink, and not of the adoption."""
STATE_LISTS: Final = ("waiting", "running", "failed")
FILTER_SETTINGS: Final = ("state", "waiting", "empty", "where", "run_at", "locked_until")
"""The settings that decide whether a row is due."""


class PollerCondition(NamedTuple):
    """The condition as the user has stated it, from which the `FILTER_SETTINGS` were derived."""

    sql: str
    has_due_time: bool
    """False if `run_at` is not a part of the condition, but a delay that the poller passes to Sidekiq."""


class Doubt(NamedTuple):
    """A question that an answer in SQL settles. A terminal always asks it."""

    text: str
    stops_script: bool
    """True if the database gives a reason for the doubt. Otherwise a script only gets a warning."""


class BridgeDraft(Draft):
    """A draft with its sink. Its `guesses` and `doubts` are the questions that the table leaves open."""

    question_separator = "\n"

    def __init__(self, database: Database, table: tuple[str, str], sink: Mapping[str, Any], *, owns_sink: bool) -> None:
        self.database = database
        self.relation = table
        with self._reading() as conn:
            self.sample = Sample(conn, table)
            if (definition := read_definition(conn, table)) is None:
                raise ActionRequired(f"the table {'.'.join(table)} has just been dropped")
        super().__init__(table[1], definition, self.sample, is_bridge=True)
        self.trial = Trial(conn, table, definition)
        self.sink = deepcopy(dict(sink))
        self.owns_sink = owns_sink
        """False if the sink may have other messages, so that answers must not change it."""
        self.answered: set[str] = set()
        """The settings that the user has given. Unlike guesses, they do not follow other answers."""
        self.given_parts: set[str] = set()
        """The settings that the user has given as parts of the message. The columns that they replace may go."""
        self.given_settings: set[str] = set()
        """The settings that the user has given by name."""
        self.file_keys: dict[str, Any] | None = None
        """The adoption's settings in the file; None for a new bridge."""
        self.condition: PollerCondition | None = None
        """None unless the user has just stated the condition, and has overridden none of its settings."""
        self.first_due_time: Any = None
        """The value of `run_at` before the first answer."""
        self.doubts: dict[str, Doubt] = {}
        """The doubts by the name with which `--accept` dismisses them."""
        self.known_states: dict[str, Any] = {}
        """The settings for states before the first answer, which a corrected condition may need again."""
        self.lacks_done = False
        """True if `done` is only a placeholder that lets the other facts be checked. It must never be installed."""
        self.warning: str | None = None
        """A reason not to bridge this table at all."""

    def infer(self, key: object = None) -> None:
        """Propose all settings. The order depends on `key`. Raises `ActionRequired` if the table cannot be bridged."""
        with self.sampling() as conn:
            if relation_problem(conn, self.relation):
                raise ActionRequired(
                    f"expected {'.'.join(self.relation)} to be a table of this database, and not a view"
                )
            if read_metadata(conn, self.relation).is_captured:
                raise ActionRequired(IS_CAPTURED)
            if isinstance(key, str) and key in self.definition.columns:
                self.set("key", key)
            draft_columns(self)
            column_time = self.keys.get("run_at")
            fit_to_sink(self, self.sink)
            if self.definition.runs_untrusted_code(" ".join(strings_of(self.keys))):
                raise ActionRequired(
                    "the draft would run casts or functions of the table's owner: see relay adopt plan"
                )
            self.convert_bytes()
            self._doubt_encoded_arguments()
        self.first_due_time = column_time or self.keys.get("run_at")
        if self.is_outbox:
            warning = first_warning(self)
            if warning != SENDS_BY_ITSELF:
                self.warning = warning
        self._draft_kafka_sink()

    def start_from_file(self, keys: Mapping[str, Any]) -> None:
        """Take the settings of an existing bridge. Nothing is inferred again, because the rows have changed."""
        self.keys = dict(keys)
        self.file_keys = deepcopy(self.keys)
        self.answered = {*keys, "done", "order", "sink.topic"} - {*STATE_LISTS, "left_behind"}
        self.first_due_time = keys.get("run_at")
        if self.has_relative_delay:
            self.delay = keys["run_at"]

    @property
    def has_relative_delay(self) -> bool:
        """True if `run_at` counts from when a row is sent, so that it holds the message and not the row."""
        due_time = self.sql_of(self.keys.get("run_at"))
        return self.keys.get("scheduled") == "now" and can_change(Expression(sql=due_time))

    def is_as_in_file(self, *settings: str) -> bool:
        """Return whether the bridge exists, and no answer has changed these settings."""
        file_keys = self.file_keys
        return file_keys is not None and all(self.keys.get(name) == file_keys.get(name) for name in settings)

    @contextmanager
    def revised(self) -> Iterator[Self]:
        """Yield a copy to answer, and then update its dependent guesses. A wrong answer leaves this draft intact."""
        shared_parts = (self.database, self.sample, self.trial, self.definition)
        draft = deepcopy(self, {id(part): part for part in shared_parts})
        with draft.sampling():
            yield draft
            draft._follow_answers(self)

    def value_of(self, setting: str) -> Any:
        """Return the value of a setting as `--set` names it; an empty text if it has none."""
        if not setting.startswith(SINK_PREFIX):
            return self.keys.get(setting, "")
        name, _, option = setting.removeprefix(SINK_PREFIX).partition(".")
        value = self.sink.get(name, "")
        if not option:
            return value
        return value.get(option, "") if isinstance(value, dict) else ""

    def answer(self, setting: str, value: Any) -> None:
        """Give a setting the user's value. An empty text removes the setting."""
        self.answered.add(setting)
        if setting == "done":
            self.lacks_done = False
        self.guesses.pop(setting, None)
        self.doubts.pop(setting, None)
        if not setting.startswith(SINK_PREFIX):
            if setting in ("kind", "kind_is") and value != "":
                # These two settings exclude each other.
                self.remove("kind_is" if setting == "kind" else "kind")
            _put(self.keys, setting, value)
        elif self.owns_sink:
            name, _, option = setting.removeprefix(SINK_PREFIX).partition(".")
            if option:
                if not isinstance(self.sink.get(name), dict):
                    self.sink[name] = {}
                _put(self.sink[name], option, value)
            else:
                _put(self.sink, name, value)
        elif value != self.value_of(setting):
            raise UsageError(f"{setting}: other messages may use this sink, so edit its section in the file")

    @property
    def changes(self) -> dict[str, Any]:
        """The new values of a sent row, by column. It is empty if the row is deleted."""
        done = self.keys.get("done")
        return done if isinstance(done, dict) else {}

    def forget_done(self) -> None:
        """Make it an open question what happens to a sent row."""
        if self.changes:
            self.lacks_done = True
        self.remove("done")
        self.answered.discard("done")
        self.set("done", "delete", "Does your poller delete a sent row? If not, give the values that it writes.")

    def follow_time_columns(self) -> None:
        """Propose `time_zone` again, unless the user has given it."""
        if "time_zone" not in self.answered:
            draft_time_zone(self)

    def convert_bytes(self) -> None:
        """Send a binary key or header to Kafka as its bytes, and not as PostgreSQL's text for them."""
        for setting, as_text in (("key", kafka_parts.key_as_text), ("headers", kafka_parts.headers_as_text)):
            is_open = setting in self.keys and setting not in self.given_settings and not self.is_as_in_file(setting)
            if self.sink["type"] == "kafka" and is_open:
                source = self.sql_of(self.keys[setting])
                text = as_text(self.trial, source)
                if text != source:
                    self.keys[setting] = sql(text)

    def _doubt_encoded_arguments(self) -> None:
        column = self.payload
        if self.sink["type"] != "sidekiq" or column is None:
            return
        values = [content.value for content in self.sample.contents(column) if isinstance(content, Parsed)]
        if any(map(_is_encoded_array, values)):
            question = (
                f"{column.name} has JSON strings that contain an array. Does perform take such a string "
                f"as its only argument? If not, the answer is: args = ({as_json(column, 'json')} #>> '{{}}')::json"
            )
            self.doubts["body"] = Doubt(question, stops_script=True)

    @contextmanager
    def _reading(self) -> Iterator[psycopg.Connection[Any]]:
        # No transaction stays open while the user thinks.
        with self.database.transaction() as conn:
            conn.execute(statement("adopt/inventory/report/begin"))
            yield conn

    @contextmanager
    def sampling(self, zone: str = "UTC") -> Iterator[psycopg.Connection[Any]]:
        """Open a read-only transaction in this time zone, in which `sample` and `trial` can be used."""
        with self._reading() as conn:
            enter_zone(conn, zone)
            self.sample = Sample(conn, self.relation)
            self.trial = Trial(conn, self.relation, self.definition, zone)
            yield conn

    def _follow_answers(self, before: Self) -> None:
        changed = {name for name in self.keys | before.keys if self.keys.get(name) != before.keys.get(name)}
        where_columns = self.columns_in(self.keys.get("where")) if "where" in self.answered else []
        is_state_in_where = any(column.name == self.keys.get("state") for column in where_columns)
        if self.keys.get("waiting") and ("waiting" in self.answered or is_state_in_where):
            self.guesses.pop("waiting", None)
            self.guesses.pop("failed", None)
        if changed & {"state", *STATE_LISTS, "done"}:
            self._drop_contradicted_states(before)
        if changed & {"run_at", "locked_until", "created_at", "done"}:
            self.follow_time_columns()
        if changed & {"kind", "kind_is", "key"}:
            self._draft_kafka_sink()
        sent_columns = self.columns_in([self.keys.get(name) for name in self.answered & {"body", "message_id"}])
        if all(column in sent_columns for column in self.columns_in(self.keys.get("headers"))):
            self.guesses.pop("headers", None)
        if changed and "left_behind" not in self.answered:
            self._draft_left_behind(before)

    def _drop_contradicted_states(self, before: Self) -> None:
        """Keep sent and waiting rows from counting as running, because a running row blocks its key."""
        keys = self.keys
        is_other_column = before.keys.get("state") not in (None, keys.get("state"))
        taken_states = [self.changes.get(str(keys.get("state")))]
        for name in STATE_LISTS:
            value = keys.get(name)
            if isinstance(value, list):
                if name not in self.answered:
                    keys[name] = [state for state in value if state not in taken_states]
                    if name != "waiting" and (is_other_column or not keys[name]):
                        self.remove(name)
                    elif keys[name] != value and len(keys[name]) == 1:
                        self.guesses.pop(name, None)
                taken_states += value
            elif name == "running" and name not in self.answered:
                changed_columns = {column.name for column in self.columns_in(value)} & self.changes.keys()
                # The condition still works if a sent row gets one of the marks that it was drafted for.
                if changed_columns and changed_columns.isdisjoint(before.changes):
                    self.remove(name)

    def _draft_kafka_sink(self) -> None:
        if self.sink["type"] != "kafka":
            return
        kind = words.plain(str(self.keys.get("kind")))
        if words.TOPIC.search(kind) or kind in words.LIKE_TOPIC:
            self.guesses.pop("kind", None)
            self.guesses.pop("sink.topic", None)
        elif self.owns_sink and "topic" not in self.sink and "sink.topic" not in self.answered:
            self.guesses["sink.topic"] = "No column seems to name a topic. Do your consumers read this one?"

    def _used_columns(self) -> list[str]:
        settings: dict[str, Any] = self.keys | {"left_behind": []}
        return [column.name for column in self.columns_in([settings, list(self.changes)])]

    def _draft_left_behind(self, before: Self) -> None:
        """List the unused columns again. An answer can start to use one, or replace the only setting that did."""
        used_names = self._used_columns()
        candidates = dict.fromkeys([*before.keys.get("left_behind", ()), *before._used_columns()])
        names = [name for name in candidates if name not in used_names]
        _put(self.keys, "left_behind", names or "")
        # Do not ask about a column that the user has replaced by giving a part.
        inferred_parts = {"kind", "body", "headers", "key", "queue", "message_id"} - self.given_parts
        previous_settings = [before.keys.get(name) for name in inferred_parts]
        # The new question replaces an unanswered one, so it must name that one's columns too.
        open_question = self.guesses.pop("left_behind", None)
        if open_question:
            previous_settings.append(before.keys.get("left_behind"))
        lost_names = [
            column.name
            for column in self.columns_in(previous_settings)
            if column.name in names and not words.BOOKKEEPING.search(words.plain(column.name))
        ]
        if lost_names:
            self.ask("left_behind", f"Can consumers do without {', '.join(lost_names)}? If not, add it to body.")


def _is_encoded_array(value: object) -> bool:
    content = parse(value.encode(errors="replace")) if isinstance(value, str) else None
    return isinstance(content, Parsed) and isinstance(content.value, list)


def _put(settings: dict[str, Any], name: str, value: Any) -> None:
    if value == "":
        settings.pop(name, None)
    else:
        settings[name] = value
