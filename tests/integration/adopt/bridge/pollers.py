"""The tables of public projects, and what their own pollers do."""

import json
import re
import tomllib
from contextlib import closing, suppress
from pathlib import Path

from relay.adopt.comparison import samples
from relay.adopt.planning.toml_text import toml_value
from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.integration.adopt.bridge.conftest import JOB_OPTIONS
from tests.integration.adopt.own_table.conftest import drain

POLLERS = {
    table["number"]: table for table in json.loads(Path(__file__).with_name("pollers.json").read_text())["tables"]
}
SETTINGS_IN_SQL = (
    *("state", "waiting", "empty", "where", "run_at", "locked_until", "order", "done"),
    *("kind", "kind_is", "key", "body", "headers", "queue"),
)
WRAPPERS = ("sql", "jsonb_build_object", "sidekiq")
"""The words that the file puts around a part's SQL."""


class Project:
    """A poller's table. A temporary copy has rows in every state, and stands for what the user knows."""

    def __init__(self, team, poller):
        self.team, self.poller, self.table = team, poller, f'"{poller["table"]}"'
        team.sql(f"{poller['ddl']}; create temp table known (like {self.table} including defaults, known_state text)")
        for index, (state, values) in enumerate({**poller["states"], "new": {}}.items()):
            row = poller["row"] | values | {"known_state": f"'{state}'"}
            team.sql(f"""insert into known ("{'", "'.join(row)}") select {", ".join(row.values())}
                           from generate_series({index * 4}, {index * 4 + 3}) n""")
        self.columns = [f'"{column.name}"' for column in team.conn.execute(f"table {self.table}").description]
        self.due = "known_state in ('new', 'retry')"

    def fill(self):
        self.team.sql(f"insert into {self.table} select {', '.join(self.columns)} from known")

    def answer_prompts(self, *arguments):
        terminal = self.team.dialogue(*arguments, table=self.poller["table"])
        for _ in range(20):
            if terminal.process.returncode is None:
                terminal.answer(self._reply(terminal.transcript, terminal.screen.splitlines()[-2:][0]))
        assert terminal.process.returncode == 0
        self._check_shown(terminal.transcript.partition("To install")[0])
        if self.poller["broker"] == "kafka":
            assert re.findall(r"(?i).*\b(?:jobs?|workers?)\b.*", terminal.transcript) == []

    def _check_shown(self, screens):
        """Assert that each setting of the file is on a screen, by its name or as the SQL of a fact."""
        document = tomllib.loads(self.team.file.read_text())
        (adoption,), (sink,) = document["adopt"].values(), document["sinks"].values()
        for name, value in adoption.items():
            if name in SETTINGS_IN_SQL and f"{name} = {toml_value(value)}" not in screens:
                words = re.findall(r"\w+", json.dumps(value, ensure_ascii=False))
                assert [word for word in words if word not in screens and word not in WRAPPERS] == [], name
            elif name not in ("library", "table", "sink", "native_workers"):
                assert f"{name} = {toml_value(value)}" in screens
        for name in sink.keys() - {"type", "url", "client"}:
            assert f"{name} = " in screens or f"sink.{name}" in screens

    def _reply(self, transcript, prompt):
        """Confirm a fact if its SQL does what the poller does, and otherwise enter the poller's."""
        poller, sends = self.poller["poller"], self.poller["sends"]
        _, *parts = re.split(r"(?m)^([123])\. .*", transcript)
        fact = parts[-2]
        screen = "".join(text for number, text in zip(parts[::2], parts[1::2], strict=True) if number == fact)
        # After an answer, only the changed lines are printed again.
        shown = ["", *re.findall(r"(?m)^  ((?:where|set|delete)\b.*)", screen)][-1]
        if "To install" in screen:
            return "y"
        if fact == "1":
            # A poller of whole jobs takes the scheduled ones too, and leaves the delay to Sidekiq.
            right = [self._states(f"where {condition}") for condition in (self.due, poller["where"])]
            agreement = "UTC" if "Enter the zone" in prompt else "y"
            return agreement if shown.startswith("where") and self._states(shown) in right else poller["where"]
        if fact == "2":
            return ("delete" if shown == "delete" else "y") if self._marks_rows(shown) else poller["after"]
        agreement = JOB_OPTIONS if "options of a class" in prompt else "y"
        if sends.get("class") == "payload ->> 'class'":
            return agreement if "'wrapped'" in screen else "job = payload"
        parts = dict(re.findall(r"(?m)^  (\w+) = (.*?)(?:  →.*)?$", screen))
        return ", ".join(f"{name} = {sql}" for name, sql in sends.items() if parts.get(name) != sql) or agreement

    def _states(self, clauses):
        return set(self.team.sql(f"select known_state from known {clauses}"))

    def _marks_rows(self, change):
        if self.poller["marked"] == "deleted" or not change.startswith("set "):
            return (change, self.poller["marked"]) == ("delete", "deleted")
        with self.team.conn.transaction(force_rollback=True):
            return set(self.team.sql(f"update known {change} returning {self.poller['marked']}")) == {(True,)}

    def check(self, received):
        """Assert that consumers got the poller's messages, that their rows are marked, and that no others changed."""
        sends, marked, first = self.poller["sends"], self.poller["marked"], self.columns[0]
        expected = []
        for row in self.team.sql(f"select {', '.join(sends.values())} from known where {self.due}"):
            parts = dict(zip(sends, row, strict=True))
            headers = {f"header {name}": value for name, value in parts.pop("headers", {}).items()}
            expected.append(parts | headers)
        actual, wanted = (
            sorted([normalized(one[name]) for name in expected[0]] for one in side) for side in (received, expected)
        )
        assert actual == wanted
        marks = self.team.sql(f"""select distinct {marked.replace("deleted", "false")} from {self.table}
                                   where {first} in (select {first} from known where {self.due})""")
        assert marks == ([] if marked == "deleted" else [(True,)])
        row = f"row({', '.join(self.columns)})::text"
        assert (
            self.team.sql(f"select {row} from known where not {self.due} except select {row} from {self.table}") == []
        )

    def taken_messages(self):
        """Move the rows into the outbox, and return what the sink would write to its broker."""
        self.team.file.write_text(self.team.file.read_text() + "takeover_wait = 0\n")
        settings = load(self.team.file, {"RELAY_DATABASE_URL": self.team.url})
        (adoption,), (sink,) = settings.adopt.values(), settings.sinks.values()
        with closing(Database(self.team.url, brief=True)) as database, closing(sink.new_sink()) as instance:
            drain(SteppedMover(adoption, database, wait=bool))
            messages = [row.message for row in samples.pending(database, sink.name, 100).by_sink[sink.name]]
            assert not any("relay.refused" in message.headers for message in messages)
            return [json.loads(parts["job"]) if "job" in parts else parts for parts in map(instance.render, messages)]


def normalized(value):
    if isinstance(value, bytes):
        value = value.decode(errors="backslashreplace")
    with suppress(TypeError, ValueError):
        value = json.loads(value)
    return json.dumps(value, sort_keys=True, default=str)
