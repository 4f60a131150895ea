"""Builds the watchdog from a configuration, and runs its loop: alone, or in a thread of a relay."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from relay.config.settings import BaseSettings
from relay.config.watchdog import WatchdogSettings, load_watchdog
from relay.database.connection import Database
from relay.runtime.log import log
from relay.runtime.shutdown import Shutdown
from relay.watchdog.termination import COMMAND
from relay.watchdog.watchdog import Watchdog

STOP_S = 2.0
"""Seconds that a stopping process waits for the watchdog's thread to finish its current check."""


def new_watchdog(base: BaseSettings, settings: WatchdogSettings) -> Watchdog:
    """Return a watchdog for the URLs of `[watchdog]`, or else of `[database]`. It connects at its first check."""
    connect = partial(Database, timeout=base.database.timeout, name=COMMAND, brief=True)
    if settings.url is None:
        primary = connect(base.database_url, pooled=bool(base.database.listen_url), origin=base.database_origin())
    else:
        primary = connect(partial(base.sources.current, ("watchdog", "url"), settings.url), origin="watchdog.url")
    if settings.standbys is None:
        urls = base.standby_urls()
        origin = "database.standbys"
    else:
        urls = base.sources.servers(("watchdog", "standbys"), settings.standbys)
        origin = "watchdog.standbys"
    return Watchdog(settings, primary, {name: connect(url, origin=origin) for name, url in urls.items()})


def run_watchdog(watchdog: Watchdog, stopping: Shutdown) -> None:
    """Run `watchdog.check`, which ends overdue sessions, at its set interval until `stopping` is set; then close
    the watchdog. A server that cannot be checked is logged when its error begins, changes or ends."""
    settings = watchdog.settings
    log.info("watchdog started", code="watchdog_started", dry_run=settings.dry_run, rules=len(settings.rules))
    previous_failures: dict[str, str] = {}
    with closing(watchdog):
        while not stopping.is_set():
            failures = watchdog.check().failures
            for server, reason in failures.items() - previous_failures.items():
                log.error("watchdog cannot watch a server", code="watchdog_failed", server=server, reason=reason)
            for server in previous_failures.keys() - failures.keys():
                log.info("watchdog watches the server again", code="watchdog_recovered", server=server)
            previous_failures = failures
            stopping.wait(settings.interval)


@contextmanager
def watching(base: BaseSettings, settings: WatchdogSettings | None = None) -> Iterator[None]:
    """Run the watchdog in a thread for the length of a `with` block.

    Args:
        settings: replaces the configured `[watchdog]`.

    Raises:
        ConfigError: `[watchdog]` has problems.
    """
    watchdog = new_watchdog(base, settings or load_watchdog(base.sources))
    stopping = Shutdown()
    thread = stopping.thread("watchdog", partial(run_watchdog, watchdog, stopping))
    thread.start()
    try:
        yield
    finally:
        stopping.abort()
        thread.join(STOP_S)
