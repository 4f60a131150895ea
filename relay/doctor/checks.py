"""Runs the database checks in sequence. A check that fails becomes a finding, and does not stop the others.

Most checks are one SQL statement without parameters, named after its finding code. It returns one row per finding: a
description and the command that fixes it. An optional third column overrides the code, and a fourth names the sink.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

from relay.basics.statements import statement, statement_names
from relay.config.masking import mask_url
from relay.database.connection import Database
from relay.database.schema import check_version, invalid_indexes
from relay.doctor import connection, vacuum
from relay.doctor.kinds import KINDS
from relay.doctor.vacuum import Limits
from relay.errors import ActionRequired, DatabaseUnavailable, RelayError, SchemaMismatch
from relay.telemetry.stats import read_bottlenecks
from sinks.doctor import NOT_CHECKED, Finding

Check = Callable[[], Iterable[Finding]]

CATALOG_TOPICS: Final = ("doctor/vacuum", "doctor/server", "doctor/schema")
"""The files under `sql/` whose checks read only system catalogs, and so work without a usable `relay` schema."""
TABLE_TOPIC: Final = "doctor/messages"
ROW_SECURITY: Final = "admin/status_checks/row_security"
"""The name of the check for row-level security. Of the checks shared with `relay status --check`, only this one also
runs when the schema is unusable, because it can explain why."""


class Examination:
    """Runs checks against one database, and collects their findings.

    Args:
        database: the connection; its timeout applies to each statement.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self.findings: list[Finding] = []
        self.reachable = True
        self.has_schema = False
        """True if the schema's version matches this release, and this role can use it."""

    def begin(self, *, has_adoptions: bool = False) -> None:
        """Test the connection and the schema's version, set `reachable` and `has_schema`, and add a finding for a
        failure."""
        if self._ping():
            self.run("the schema's version", partial(self._check_schema, has_adoptions))

    def run(self, name: str, check: Check) -> None:
        """Run `check` and add its results to `findings`; do nothing if the database is not `reachable`. An exception
        becomes the finding "could not check `name`", after which `reachable` is tested again."""
        if not self.reachable:
            return
        try:
            self.findings.extend(check())
        except Exception as error:  # noqa: BLE001 - a plug-in can raise anything
            retry_command = "relay doctor --timeout 1m" if isinstance(error, DatabaseUnavailable) else None
            reason = str(error) if isinstance(error, RelayError) else f"{type(error).__name__}: {error}"
            self.findings.append(
                KINDS["check_failed"].found(f"could not check {name}: {mask_url(reason)}", retry_command)
            )
            # Otherwise every later check would wait for a server that is down.
            self._ping()

    def run_statements(self, names: Iterable[str]) -> None:
        for name in names:
            self.run(name.rpartition("/")[2].replace("_", " "), partial(self._run_statement, name))

    def _run_statement(self, name: str) -> Iterator[Finding]:
        kind = KINDS.get(name.rpartition("/")[2])
        for description, *columns in self.database.query(statement(name)):
            if kind is None:
                yield KINDS["status_check"].found(
                    ": ".join(filter(None, [description, *columns])), "relay status --check"
                )
            else:
                command, code, sink = [*columns, None, None][:3]
                yield (KINDS[code] if code else kind).found(description, command)._replace(sink=sink)

    def _ping(self) -> bool:
        try:
            self.database.query(statement("database/database/backend_pid"))
        except RelayError as error:
            self.findings.append(connection.unreachable(error))
            self.reachable = self.has_schema = False
        return self.reachable

    def _check_schema(self, has_adoptions: bool) -> Iterator[Finding]:
        try:
            check_version(self.database, has_adoptions=has_adoptions)
        except SchemaMismatch as error:
            description, _, command = str(error).rpartition("; ")
            yield KINDS["schema_version"].found(description, command.rpartition(": ")[2])
        except ActionRequired as error:
            yield KINDS["schema_unusable"].found(str(error))
        else:
            self.has_schema = True
            return
        yield NOT_CHECKED.found("routes, publications, messages and the configuration: they need a usable schema")


def examine_database(
    database: Database,
    standbys: Mapping[str, Database] | None = None,
    limits: Limits | None = None,
    *,
    has_adoptions: bool = False,
) -> Examination:
    """Run the checks of vacuum, the clock, the server, the schema and the messages. Return the `Examination`, whose
    `findings` hold the results.

    Args:
        standbys: connections to the standbys, by name.
        limits: the age at which something that blocks vacuum is reported; None for the defaults.
        has_adoptions: the configuration adopts tables, so a missing schema needs the whole setup.
    """
    examination = Examination(database)
    examination.begin(has_adoptions=has_adoptions)
    holders = partial(vacuum.holders, database, standbys or {}, limits or Limits(), has_schema=examination.has_schema)
    examination.run("what holds vacuum back", holders)
    examination.run("the clock", partial(connection.clock, database))
    examination.run("indexes", partial(_indexes, database))
    examination.run_statements([*_statements(*CATALOG_TOPICS), ROW_SECURITY])
    if examination.has_schema:
        status_checks = [name for name in statement_names("admin/status_checks") if name != ROW_SECURITY]
        examination.run_statements([*_statements(TABLE_TOPIC), *status_checks, "admin/status/relays_differ"])
        examination.run("sinks that are behind", partial(_bottlenecks, database))
    return examination


def _statements(*topics: str) -> list[str]:
    return [name for topic in topics for name in statement_names(topic)]


def _bottlenecks(database: Database) -> Iterator[Finding]:
    for name, bottleneck in read_bottlenecks(database).items():
        yield KINDS["sink_behind"].found(f'sink "{name}" is behind. {bottleneck.text}', "relay status --watch")


def _indexes(database: Database) -> Iterator[Finding]:
    for name in invalid_indexes(database):
        yield KINDS["index_invalid"].found(f"index relay.{name} was left half-built", "relay migrate")
