"""The number of connections that relays need, and the warning when that is a large part of the server's."""

from typing import Final

from relay.basics.statements import statement
from relay.config.settings import Settings, SinkSettings
from relay.database.backends import SPARES
from relay.database.connection import Database
from relay.database.pool import RESERVED
from relay.runtime.terminal import counted

OWN_CONNECTIONS: Final = 5
"""The maximum number of connections that a process has outside its pool, not counting adoptions."""
SMALLEST_POOL: Final = 6


def pool_size(settings: Settings) -> int:
    """Return the size of a process's pool. The default is large enough for all threads of any single sink."""
    return settings.database.pool_size or max(
        [SMALLEST_POOL, *(_pool_threads(sink) + RESERVED for sink in settings.sinks.values())]
    )


def most_connections(settings: Settings) -> int:
    """Return the maximum number of backends that one process occupies, even during a fault."""
    pooled_connections = min(pool_size(settings), sum(map(_pool_threads, settings.sinks.values())))
    return OWN_CONNECTIONS + pooled_connections + len(settings.adopt) + SPARES + 1


def crowding(database: Database, settings: Settings) -> str | None:
    """Return a warning if the running relays, or one `relay run`, could take over half of the server's connections.

    A rolling deployment doubles the number of relays. There is no warning behind a pooler, because the pooler's limit
    protects the server.
    """
    ((max_connections, running_relays, other_relays, other_connections),) = database.query(
        statement("admin/apply/connection_limit")
    )
    processes = max(running_relays, settings.run.processes)
    per_process = most_connections(settings)
    # The configurations of the server's other databases are unknown. Assume that they are like this one.
    other_demand = max(other_relays * per_process, other_connections)
    if database.pooled or 2 * (processes * per_process + other_demand) <= max_connections:
        return None
    others_text = (
        f", and the relays of other databases on this server about {other_demand} more" if other_demand else ""
    )
    return (
        f"{counted(processes, 'relay')} with up to {per_process} connections each could take "
        f"{processes * per_process} of the {max_connections} that max_connections allows{others_text}"
    )


def _pool_threads(sink: SinkSettings) -> int:
    """Return the number of a sink's threads that use the pool."""
    fetchers = 0 if sink.source is None else sink.workers
    threads = sink.peak_workers + fetchers
    if sink.window:
        threads += 1
    if sink.awaits_consumers:
        threads += 1
    return threads
