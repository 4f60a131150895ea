"""One check of every server: find the sessions that are over their limit, spare the protected ones, end the others."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Literal, NamedTuple

from relay.basics.statements import statement
from relay.config.watchdog import WatchdogSettings
from relay.database.connection import Database
from relay.database.horizon import NO_STANDBY, PRIMARY, holders, is_standby
from relay.database.schema import check_version
from relay.errors import ActionRequired, RelayError
from relay.runtime.log import log
from relay.watchdog.rules import Overdue, Stopwatch, overdue
from relay.watchdog.termination import AuditedAlready, end_session, session_fields
from sinks.basics.patterns import matches


class Decision(NamedTuple):
    """The action taken on a session that was over its limit."""

    overdue: Overdue
    action: Literal["ended", "would end", "spared"]
    reason: str | None = None
    """The reason why the session was spared."""


class WatchdogReport(NamedTuple):
    """The result of one `Watchdog.check`."""

    decisions: list[Decision]
    failures: dict[str, str]
    """The error of each server on which the check failed, by server name."""


class Watchdog:
    """Ends sessions that hold vacuum back for too long, on the primary and its standbys. Not thread-safe.

    Args:
        standbys: connections by server name.
        clock: returns monotonic seconds.
    """

    def __init__(
        self,
        settings: WatchdogSettings,
        primary: Database,
        standbys: Mapping[str, Database],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.settings = settings
        self._primary = primary
        self._servers = {PRIMARY: primary, **standbys}
        self._stopwatches: dict[str, Stopwatch] = defaultdict(lambda: Stopwatch(clock))
        self._open_ids: set[str | None] = set()
        self._schema_fits = False
        self._logged: set[tuple[object, ...]] = set()

    def check(self) -> WatchdogReport:
        """Check each server once, and end its overdue sessions unless they are protected or this is a dry run. A
        failure on one server is returned in the report, and does not stop the check of the others."""
        report = WatchdogReport([], {})
        for name in self._servers:
            try:
                # Append each decision at once, so that a later failure does not hide sessions that were already ended.
                for decision in self._check_server(name):
                    report.decisions.append(decision)
            except RelayError as error:
                report.failures[name] = str(error)
        self._log_survivors(report.decisions)
        return report

    def close(self) -> None:
        for server in self._servers.values():
            server.close()

    def _check_server(self, name: str) -> Iterator[Decision]:
        server = self._servers[name]
        if not self._schema_fits:
            check_version(self._primary)
            self._schema_fits = True
        if name != PRIMARY and not is_standby(server):
            raise ActionRequired(NO_STANDBY)
        database = self._check_privileges(server)
        vacuum_holders = holders(server, name)
        if name == PRIMARY:
            self._open_ids = {holder.xid for holder in vacuum_holders if holder.writes}
        sessions = self._stopwatches[name].read(vacuum_holders, self._open_ids)
        for offender in overdue(sessions, self.settings.rules, database):
            if decision := self._decide(server, offender):
                yield decision

    def _check_privileges(self, server: Database) -> str:
        """Return the database's name. Raise `ActionRequired` if the role lacks `pg_read_all_stats` (the watchdog would
        find nothing, and seem to work) or, except in a dry run, `pg_signal_backend`."""
        ((role, database, can_read_stats, can_signal),) = server.query(statement("watchdog/watchdog/rights"))
        privileges = {"pg_read_all_stats": can_read_stats, "pg_signal_backend": can_signal or self.settings.dry_run}
        if missing := ", ".join(name for name, is_granted in privileges.items() if not is_granted):
            raise ActionRequired(f'the role "{role}" lacks privileges: grant {missing} to it, or set watchdog.url')
        return str(database)

    def _decide(self, server: Database, offender: Overdue) -> Decision | None:
        """End an overdue session, unless it is protected or this is a dry run, and return what was done. Return None if
        the session has gone or changed in the meantime."""
        if any(matches(pattern, offender.session.role or "") for pattern in self.settings.spare):
            return Decision(offender, "spared", "role is in watchdog.spare")
        protection = server.query(statement("watchdog/watchdog/protection"), {"pid": offender.session.pid})
        if not protection:
            return None
        if reason := protection[0][0]:
            return Decision(offender, "spared", reason)
        if self.settings.dry_run:
            return Decision(offender, "would end")
        try:
            return Decision(offender, "ended") if end_session(self._primary, server, offender) else None
        except AuditedAlready:
            return Decision(offender, "spared", "the audit log has its end already")

    def _log_survivors(self, decisions: list[Decision]) -> None:
        """Log the sessions that are spared or left by a dry run, once for each transaction."""
        decisions_by_key = {
            (decision.overdue.session.pid, decision.overdue.session.began, decision.action): decision
            for decision in decisions
        }
        for offender, action, reason in (
            decision for key, decision in decisions_by_key.items() if key not in self._logged
        ):
            if action == "spared":
                log.warning(
                    "protected session holds vacuum back",
                    code="session_spared",
                    reason=reason,
                    **session_fields(offender),
                )
            elif action == "would end":
                log.warning("dry run: session would be ended", code="session_would_end", **session_fields(offender))
        self._logged = set(decisions_by_key)
