"""Reads each sink's backlog and the running relays, and finds the problems of `relay status --check`."""

import json
import shlex
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from relay.admin import holds
from relay.admin.holds import ActiveHold
from relay.admin.ownership import describe_service
from relay.admin.schedules import ScheduleStatus, read_schedules
from relay.admin.scope import Scope
from relay.basics.statements import statement, statement_names
from relay.claims.outages.parking import Unavailable, count_waiting
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.scans import scan, snapshot
from relay.errors import DatabaseUnavailable, RelayError
from relay.rate_limits.state import LimitState, read_limit_states
from relay.telemetry.stats import Bottleneck, read_bottlenecks


class SinkStatus(NamedTuple):
    """The message counts and the state of one sink."""

    name: str
    due: int
    """The number of messages that could be claimed now, or once the sink is resumed."""
    scheduled: int
    """The sum of `later`, `retrying`, `held` and `keys`."""
    claimed: int
    dead: int
    oldest_due_seconds: float | None
    """Seconds for which the oldest due message has been due. None if no message is due."""
    paused: str | None
    """The reason for the pause. None if the sink is not paused."""
    circuit_reason: str | None
    """The error for which a relay opened the circuit. None if no relay has it open."""
    known: bool
    """False if messages name this sink, but it is not in `relay.sinks`, so no relay delivers them."""

    served: bool = True
    """True if a running relay serves the sink. If none does, the state of its circuit is unknown."""
    later: int = 0
    """Messages that wait for their scheduled time."""
    retrying: int = 0
    """Messages that wait for their next attempt."""
    held: int = 0
    """Messages that wait for an operator's hold, or for an unavailable destination."""
    keys: int = 0
    """Messages behind an earlier one of their key that failed, is dead, or has an unavailable destination."""
    paused_seconds: float | None = None
    """Seconds since the sink was paused. None if it is not paused."""
    expired: int = 0
    """Expired messages. They are stored in `relay.dead`, but not counted in `dead`."""
    service: str | None = None
    """The named service that the sink belongs to."""

    @property
    def circuit(self) -> str:
        if self.circuit_reason is not None:
            return "open"
        return "closed" if self.served else "unknown"

    @property
    def waiting(self) -> bool:
        """True if messages are due and the sink is not paused."""
        return self.due > 0 and self.paused is None


@dataclass(frozen=True, slots=True)
class Status:
    """A snapshot of all sinks, relays, holds and schedules."""

    sinks: list[SinkStatus]
    unrouted: int
    """The number of pending messages that no route matched."""
    relays: int
    """The number of running relays."""
    unavailable: list[Unavailable] = field(default_factory=list)
    """Up to 100 destinations that are unavailable now, each with the reason and its number of waiting messages."""
    inventory: list[RelayStatus] = field(default_factory=list)
    """The running relays."""
    limits: dict[str, LimitState] = field(default_factory=dict)
    """The state of the rate limit and window, by sink name. Sinks with neither, or with an idle rate, are absent."""
    holds: list[ActiveHold] = field(default_factory=list)
    unlisted_sinks: int = 0
    """The number of unconfigured sinks that messages name, beyond the 100 listed in `sinks`."""
    unlisted_destinations: int = 0
    """The number of unavailable destinations beyond those in `unavailable`."""
    unrouted_dead: int = 0
    """The number of messages that expired or died without a route. They are stored in `relay.dead`."""
    version_warnings: list[VersionWarning] = field(default_factory=list)
    schedules: list[ScheduleStatus] = field(default_factory=list)
    bottlenecks: dict[str, Bottleneck] = field(default_factory=dict)
    """The last stored diagnosis of each sink that was behind, by name."""

    def within(self, scope: Scope) -> Status:
        """Return this snapshot without the sinks and relays of other services."""
        relays = [relay for relay in self.inventory if scope.has_service(relay.service)]
        return replace(
            self,
            sinks=[sink for sink in self.sinks if scope.has_sink(sink.name)],
            unavailable=[destination for destination in self.unavailable if scope.has_sink(destination.sink)],
            inventory=relays,
            relays=len(relays),
        )

    def remarks(self) -> list[str]:
        """Return a line for each group of messages or destinations that the lists of this snapshot leave out."""
        lines = {
            "further sinks that are not configured, but that messages name: {:,}": self.unlisted_sinks,
            "further unavailable destinations: {:,}": self.unlisted_destinations,
            "expired without a route: {:,}: relay dead list --expired --sink unrouted": self.unrouted_dead,
        }
        return [line.format(number) for line, number in lines.items() if number]

    def limit_reason(self, sink: SinkStatus) -> str | None:
        """Return the reason why the sink's rate or window delays its due messages, or None if neither does."""
        return self.limits[sink.name].waits if sink.waiting and sink.name in self.limits else None

    def bottleneck(self, sink: SinkStatus) -> Bottleneck | None:
        """Return why the sink is behind; None if it is not, or if it has stopped delivering since the diagnosis."""
        return self.bottlenecks.get(sink.name) if sink.served and sink.paused is None else None

    def _due_without_relays(self) -> Mapping[str | None, int]:
        """Return the number of due messages of each service that has no relay. If none runs at all, the key is None."""
        running_services = {relay.service for relay in self.inventory}
        counts: Counter[str | None] = Counter()
        for sink in self.sinks:
            if not (sink.waiting and sink.due):
                continue
            if not self.relays:
                counts[None] += sink.due
            elif sink.known and sink.service not in running_services:
                counts[sink.service] += sink.due
        return counts

    def problems(self, *, max_age: float, max_dead: int) -> list[str]:
        """Return a line for each problem in this snapshot that needs an operator.

        Args:
            max_age: seconds that a due message of a sink that is not paused may wait.
            max_dead: the number of dead messages that each sink may have.
        """
        problems = []
        if self.unrouted:
            problems.append(f"messages that no route matches: {self.unrouted:,}; add one, then: relay apply")
        for service, due in self._due_without_relays().items():
            owner = f" for {describe_service(service)}" if self.relays else ""
            problems.append(f"no relay runs{owner}; messages that are due: {due:,}; start one: relay run")
        if not any(sink.known for sink in self.sinks):
            problems.append(
                "the database has no sinks for this configuration, so nothing is delivered: relay apply writes them"
            )
        for sink in self.sinks:
            if not sink.known:
                problems.append(_unknown_sink_problem(sink))
            if sink.circuit_reason is not None:
                problems.append(f'sink "{sink.name}" is unavailable: {sink.circuit_reason}')
            if sink.dead > max_dead:
                problems.append(f'sink "{sink.name}", dead messages: {sink.dead:,}: relay dead list --sink {sink.name}')
            if sink.waiting and sink.oldest_due_seconds is not None and sink.oldest_due_seconds > max_age:
                problem = (
                    f'sink "{sink.name}" has a message that has been due for {sink.oldest_due_seconds:,.0f} seconds'
                )
                problem += f" ({reason})" if (reason := self.limit_reason(sink)) else ""
                problems.append(f"{problem}. {bottleneck.text}" if (bottleneck := self.bottleneck(sink)) else problem)
        for destination in self.unavailable:
            problems.append(
                f'sink "{destination.sink}", destination "{destination.name}" is unavailable '
                f"for {destination.seconds:,.0f} seconds,"
                f" messages that wait: {destination.waiting:,}: {destination.reason}"
            )
        return problems


def _unknown_sink_problem(sink: SinkStatus) -> str:
    """Describe the problem of a sink that messages name but that is not configured, with the remedies."""
    pending = sink.due + sink.scheduled + sink.claimed
    total = pending + sink.dead + sink.expired
    delete_command = f"relay {'messages cancel' if pending else 'dead discard'} --sink {shlex.quote(sink.name)}"
    return (
        f'sink "{sink.name}" is not configured, messages that name it: {total:,}; configure it, then: relay '
        f"apply; or delete them: {delete_command}"
    )


class RelayStatus(NamedTuple):
    """A running relay, as it last registered itself."""

    worker: str
    """The relay's id: host, process id and a random part that is new at each start."""
    host: str | None
    version: str | None
    up_seconds: float
    """Seconds since the relay started."""
    seen_seconds: float
    """Seconds since the relay last renewed its registration."""
    sinks: list[str]
    """The names of the sinks that it serves."""
    waits: dict[str, str]
    """The reason, by sink name, for each configured sink that this relay does not serve now."""
    adoptions: dict[str, dict[str, Any]]
    """The report of each adoption by name: `library`, `table`, `sink`; `moved` (jobs since the start); `staying`
    (skipped jobs, as `kind`, `reason` and `jobs`); `waits` (the reason why it moves nothing now, or None);
    `has_failed` (that reason needs an operator); and `backlog` and `oldest_seconds` (the last count of its table's due
    rows, if there is one).
    """
    schema_version: int | None = None
    """The newest schema that its release knows."""
    service: str | None = None
    """The service that its configuration names."""


class VersionWarning(NamedTuple):
    """A sign of an unfinished upgrade. `--check` ignores it, because every rollout mixes versions for a while."""

    code: str
    """The doctor's code: `relays_differ` or `relays_outdated`."""
    text: str


class Traffic(NamedTuple):
    """The numbers of rows inserted into and deleted from the outbox since PostgreSQL's statistics were reset."""

    written: int
    gone: int
    now: float
    """The database's clock, seconds since 1970."""


def read_status(database: Database) -> Status:
    """Read a snapshot of each sink's backlog, the running relays, the holds and the schedules.

    Counting takes about a second for a few million pending messages.
    """
    with snapshot(database) as conn:
        ((totals,),) = scan(conn, statement("admin/status/totals"), is_index_only=True)
        ((troubled_counts,),) = scan(conn, statement("admin/status/troubled"))
        sink_rows = conn.execute(
            statement("admin/status/sinks"), {"counts": [totals, troubled_counts]}, binary=True
        ).fetchall()
        sinks_to_scan = [row[0] for row in sink_rows if row[-3]]
        ages = dict(scan(conn, statement("admin/status/oldest"), {"sinks": sinks_to_scan})) if sinks_to_scan else {}
    rows = [_with_oldest_age(SinkStatus(*row[:-3]), ages) for row in sink_rows]
    unrouted = next(row for row in rows if row.name == UNROUTED)
    relays = read_relays(database)
    services = dict(database.query(statement("admin/services/sinks")))
    sinks = [row._replace(service=services.get(row.name)) for row in rows if row.name != UNROUTED]
    limits = read_limit_states(database, [sink.name for sink in sinks])
    unavailable = count_waiting(database, messages=None, ready={sink.name: sink.due + sink.claimed for sink in sinks})
    return Status(
        sinks,
        unrouted.due + unrouted.scheduled,
        len(relays),
        unavailable,
        relays,
        {name: limit for name, limit in limits.items() if limit.is_recent},
        holds.listed(database),
        unlisted_sinks=sink_rows[0][-1],
        unlisted_destinations=max(sum(row[-2] for row in sink_rows) - len(unavailable), 0),
        unrouted_dead=unrouted.dead + unrouted.expired,
        version_warnings=read_version_warnings(database),
        schedules=read_schedules(database),
        bottlenecks=read_bottlenecks(database),
    )


def _with_oldest_age(sink: SinkStatus, ages: Mapping[str, float]) -> SinkStatus:
    """Return `sink` with `oldest_due_seconds` raised to the sink's entry in `ages`, if that is larger."""
    if sink.name not in ages:
        return sink
    return sink._replace(oldest_due_seconds=max(ages[sink.name], sink.oldest_due_seconds or 0.0))


def read_version_warnings(database: Database) -> list[VersionWarning]:
    """Return a warning if the running relays differ in version, and one for each version older than the schema."""
    return [VersionWarning(code, text) for text, _, code in database.query(statement("admin/status/relays_differ"))]


def read_relays(database: Database) -> list[RelayStatus]:
    """Return the running relays, oldest first."""
    return [_relay(row) for row in database.query(statement("admin/status/relays"))]


def _relay(row: tuple[Any, ...]) -> RelayStatus:
    worker, host, version, up_seconds, seen_seconds, sinks, adoptions, schema_version, service = row
    reasons = {name: report["waits"] for name, report in sorted(json.loads(sinks or "{}").items())}
    waits = {name: reason for name, reason in reasons.items() if reason is not None}
    served_sinks = [name for name in reasons if name not in waits]
    return RelayStatus(
        worker,
        host,
        version,
        up_seconds,
        seen_seconds,
        served_sinks,
        waits,
        json.loads(adoptions or "{}"),
        schema_version,
        service,
    )


def read_traffic(database: Database) -> Traffic:
    """Read the outbox's row counters. The difference between two results gives a rate."""
    return Traffic(*database.query(statement("admin/status/traffic"))[0])


def find_problems(database: Database) -> list[str]:
    """Run the checks in `sql/admin/status_checks.sql`, and return a line for each problem or failed check.

    Raises `DatabaseUnavailable` if the database cannot be reached.
    """
    problems: list[str] = []
    for name in statement_names("admin/status_checks"):
        try:
            problems += [": ".join(row).removesuffix(";") for row in database.query(statement(name))]
        except DatabaseUnavailable:
            raise
        except RelayError as error:
            problems.append(f"could not check for {name.rpartition('/')[2].replace('_', ' ')}: {error}")
    return problems
