"""This relay's row in `relay.relays`: read by `relay status`, by other relays, and by writers before they notify.

Relays that have different broker URLs for one sink do not serve it at the same time. They would split its messages
between two brokers at random, and no fence can prevent duplicates across two brokers.
"""

import socket
from collections.abc import Callable, Mapping
from importlib.metadata import version
from typing import Any, NamedTuple

from psycopg.types.json import Jsonb

from relay.adopt.adoptions import Adoptions
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.migrations import newest_version
from relay.errors import RelayError
from relay.maintenance.job import MaintenanceJob, Result
from relay.process.context import Context
from relay.process.sleep import WatchMode
from relay.runtime.log import log
from relay.runtime.timers import Interval

RENEW_INTERVAL_S = 10.0
"""Seconds between writes of an unchanged registration. Readers ignore a registration that is 30 seconds old."""
NOTIFY_FOR_S = 30.0
"""Seconds for which writers send notifications after a relay has registered as idle."""


class SinkRegistration(NamedTuple):
    """One sink in a relay's registration."""

    destination: str | None
    """The sink's `fingerprint`, which identifies its broker; not one queue or topic. None if the sink cannot be served.
    """
    waits: str | None
    """The reason why this relay does not serve the sink; None if it does."""
    watch: WatchMode = WatchMode.POLLS
    consumes: tuple[str, str] | None = None
    """If the sink reads a broker, the name of that broker's sink, and the group."""
    lag: Mapping[str, Any] | None = None
    """If this relay measures that broker's backlog, the result of `LagWatch.report`."""
    received_seconds: float | None = None
    """If the broker does not tell the backlog's age, the age of the message that this relay received last."""
    loses_leases: bool = False
    """True if this relay's leases for the sink keep expiring, so that work is repeated."""
    channel: str | None = None
    """If the sink runs jobs, the channel on which a relay without free slots can call this relay for help."""
    workers: int = 1
    """The number of this relay's workers that take part in a backlog of the sink."""
    load: Mapping[str, Any] | None = None
    """The fields of a `Load`, if the relay has recently worked for the sink."""
    drift: Mapping[str, Any] | None = None
    """`DriftWatch.report`. It is about the whole relay, and only the first sink's entry has it."""
    service: str | None = None
    """The service that the relay's configuration names."""


class Registration(NamedTuple):
    """A relay's row in `relay.relays`."""

    worker: str
    """The name of the relay process, not of one of its workers."""
    host: str
    version: str
    idle_for: float | None
    """Seconds for which writers should notify this relay; None if they should not."""
    circuits: Mapping[str, str]
    """For each sink that cannot deliver, by name, the reason."""
    sinks: Mapping[str, SinkRegistration]
    adoptions: Mapping[str, Mapping[str, Any]] = {}
    """The state of each adoption, for `relay status`."""


class OtherRelay(NamedTuple):
    """One sink in the registration of another relay."""

    sink: str
    worker: str
    destination: str
    since: float
    """The time at which that relay first registered this destination, in seconds since 1970."""
    waits: str | None
    has_lag: bool = False
    """True if that relay measures the backlog in the sink's broker."""


def register(database: Database, registration: Registration) -> dict[str, float]:
    """Write this relay's row in `relay.relays`. Return, by sink name, when the relay first registered the sink's
    current destination, in seconds since 1970.
    """
    with database.pinned() as pinned:
        conn = pinned.connection()
        # Behind a pooler the session is shared, and does not end with this relay.
        backend_pid = None if pinned.pooled else conn.info.backend_pid
    row = {
        **registration._asdict(),
        "schema_version": newest_version(),
        "circuits": Jsonb(dict(registration.circuits)),
        "sinks": Jsonb({name: sink._asdict() for name, sink in registration.sinks.items()}),
        "adoptions": Jsonb(dict(registration.adoptions)),
        "backend_pid": backend_pid,
    }
    return dict(database.query(statement("process/process/register"), row))


def other_relays(database: Database, relay_name: str) -> list[OtherRelay]:
    """Return each sink with a destination in the registrations of all other live relays."""
    return [
        OtherRelay(*row) for row in database.query(statement("process/process/other_relays"), {"worker": relay_name})
    ]


class Registrar(MaintenanceJob):
    """Keeps the registration of this relay current.

    Args:
        sinks: returns the state of each sink.
        watches: returns how the relay watches each sink that it serves.
        wake: wakes the workers.
        channel: the listener's own channel, if there is a listener.
    """

    name = "registration"

    def __init__(
        self,
        context: Context,
        database: Database,
        adoptions: Adoptions,
        *,
        sinks: Callable[[], Mapping[str, SinkRegistration]],
        watches: Callable[[], Mapping[str, WatchMode]],
        wake: Callable[[], None],
        channel: str | None = None,
    ) -> None:
        super().__init__(database)
        self._channel = channel
        self._context = context
        self._adoptions = adoptions
        self._sinks = sinks
        self._watches = watches
        self._wake = wake
        self._written_state: tuple[object, ...] | None = None
        self._last_watches: Mapping[str, WatchMode] = {}
        self._registered_since: Mapping[str, float] = {}
        self._renew_timer = Interval(RENEW_INTERVAL_S)

    def run(self) -> Result:
        self.register()
        return Result()

    def register(self) -> Mapping[str, float]:
        """Write this relay's row if it has changed or is due for renewal, and wake the workers if a watch has
        changed. Return, by sink name, when the sink's destination was first registered, in seconds since 1970.
        """
        reasons = {name: shared.unavailable for name, shared in list(self._context.sinks.items())}
        circuits = {name: reason for name, reason in reasons.items() if reason is not None}
        watches = self._watches()
        sinks_losing_leases = self._context.leases.sinks_losing_leases()
        sinks = {}
        for name, entry in self._sinks().items():
            watch = watches.get(name, WatchMode.POLLS)
            shared = self._context.sinks.get(name)
            is_on_call = watch != WatchMode.POLLS and shared is not None and shared.settings.runs_jobs
            sinks[name] = entry._replace(
                watch=watch,
                loses_leases=name in sinks_losing_leases,
                channel=self._channel if is_on_call else None,
                workers=shared.settings.peak_workers if shared else 1,
            )
        is_idle = not {WatchMode.LISTENS, WatchMode.STANDS_BY}.isdisjoint(watches.values())
        # `received_seconds` and `load` change constantly, so they do not trigger a write. The periodic renewal writes
        # them.
        stable_entries = {name: entry._replace(received_seconds=None, load=None) for name, entry in sinks.items()}
        state = (circuits, stable_entries, self._adoptions.waits(), self.database.connections)
        if state != self._written_state or self._renew_timer.is_due():
            relay = (self._context.relay_name, socket.gethostname(), version("outbox-relay"))
            registration = Registration(
                *relay, NOTIFY_FOR_S if is_idle else None, circuits, sinks, self._adoptions.shown()
            )
            self._registered_since = register(self.database, registration)
            self._written_state = state
            self._renew_timer.restart()
            if watches != self._last_watches:
                # Messages that were written before this registration sent no notification.
                self._last_watches = watches
                self._wake()
        return self._registered_since

    def deregister(self) -> None:
        """Delete the registration, and those of relays that are long gone. A failure is only logged."""
        try:
            self.database.run(statement("process/process/deregister"), {"worker": self._context.relay_name})
        except RelayError as error:
            log.info("relay did not deregister", code="deregister_failed", reason=str(error))
