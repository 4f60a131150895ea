"""The objects that all threads of one relay share."""

import os
import secrets
import socket
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from relay.admin.connections import pool_size
from relay.claims.queue import SharedState
from relay.config.settings import Settings
from relay.database.backends import Backends
from relay.database.connection import Database
from relay.database.fallback import FallbackDatabase
from relay.database.pool import Pool, PooledDatabase
from relay.database.scans import NO_FLOORS
from relay.delivery.leases import Leases
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from relay.telemetry.trace_setup import traces_from


class Context:
    """The settings, shutdown signal, leases and metrics of one relay, and a factory for its connections.

    Args:
        settings: the configuration as it was at the start.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.sinks: dict[str, SharedState] = {}
        """The state that the workers of a sink share, by sink name. An entry is replaced when the sink's workers
        restart.
        """
        # The random suffix distinguishes a restarted container from its predecessor, which may have had the same host
        # name and pid.
        self.relay_name = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(3)}"
        self.shutdown = Shutdown()
        self.leases = Leases()
        self.metrics = Metrics(traces_from(os.environ))
        self._backends = Backends()
        self.pool = Pool(partial(self.database, "pool", is_shared=True), pool_size(settings))
        self.maintenance = self.own_database("maintenance")
        self.floors: Callable[[], Mapping[str, Any]] = lambda: NO_FLOORS
        """Returns the current `Floors.params`."""

    def pooled_database(self, purpose: str, sink: str) -> Database:
        """Return a handle that borrows connections from the pool, for one thread of a sink. `purpose` is shown in
        `application_name`.
        """
        return PooledDatabase(self.pool, sink, self._session_name(purpose), self.settings.database.timeout)

    def own_database(self, purpose: str, timeout: float | None = None) -> PooledDatabase:
        """Return a handle to the pool that has a dedicated connection. The arguments are passed to `database`."""
        connection = self.database(purpose, timeout)
        return PooledDatabase(self.pool, "", self._session_name(purpose), connection.timeout, connection)

    def guest_database(self, purpose: str, timeout: float | None = None) -> Database:
        """Return a handle for short, rare statements. It shares the maintenance thread's connection, and uses a
        separate connection only while that one is busy.
        """
        guest = self.own_database(purpose, timeout)
        guest.host = self.maintenance.own
        return guest

    def heartbeat_database(self) -> Database:
        """Return the heartbeat's connection. Behind a pooler, it falls back to a direct connection through
        `listen_url`.
        """
        default_database = self.guest_database("heartbeat")
        settings = self.settings.database
        is_pooled = settings.listen_url not in (None, settings.url)
        return (
            FallbackDatabase(default_database, self.database("direct heartbeat", listen=True))
            if is_pooled
            else default_database
        )

    def _session_name(self, purpose: str) -> str:
        return f"outbox-relay {purpose} {self.relay_name}"

    def database(
        self,
        what: str,
        timeout: float | None = None,
        *,
        brief: bool = False,
        listen: bool = False,
        is_shared: bool = False,
        is_essential: bool = False,
    ) -> Database:
        """Return a new connection, which opens at its first use.

        Args:
            what: the purpose of the connection, which is shown in `application_name`. It must be unique within the
                process.
            timeout: seconds that a statement may take; `database.timeout` of the settings is the upper limit.
            brief: True for a connection that runs few statements. Each statement is then planned for its parameter
                values (see `Database`).
            listen: use `listen_url`, which bypasses a pooler.
            is_shared: True for the pool's connections, which may all have the same purpose.
            is_essential: True if delivery needs this connection, so that others must make room for it.
        """
        database = self.settings.database
        return Database(
            partial(self.settings.database_url, listen=listen),
            timeout=min(timeout or database.timeout, database.timeout),
            name=self._session_name(what),
            pooled=database.listen_url is not None and not listen,
            brief=brief,
            origin=self.settings.database_origin(listen=listen),
            backends=self._backends,
            is_shared=is_shared,
            on_attempt=self.pool.note_attempt if is_essential else None,
        )
