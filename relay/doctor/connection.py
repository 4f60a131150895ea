"""Checks of the database connection: poolers, notifications and clock skew."""

import secrets
import time
from collections.abc import Iterator
from typing import Final

import psycopg

from relay.admin import connections
from relay.basics.statements import statement
from relay.config.masking import mask_url
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.database.failures import translated
from relay.database.poolers import keeps_backend
from relay.doctor.kinds import KINDS
from relay.errors import RelayError
from sinks.doctor import Finding
from sinks.quantities import about_duration

MAX_SKEW_S: Final = 5.0
SHOW_URLS: Final = "relay config show"


def unreachable(error: RelayError) -> Finding:
    """Return the finding for a database whose connection test failed with `error`: either it is unreachable, or it is
    behind a pooler in statement mode."""
    # The text of PgBouncer's error.
    if "statement pooling mode" in str(error):
        description = "the URL leads through a pooler in statement mode, so nothing else in the database was checked"
        return KINDS["pooler_statement_mode"].found(description, SHOW_URLS)
    return KINDS["database_unreachable"].found(mask_url(str(error)), SHOW_URLS)


def clock(database: Database) -> Iterator[Finding]:
    """Yield a finding if this host's clock and the database server's differ by more than `MAX_SKEW_S` seconds. The
    round-trip time does not count as skew."""
    sent_at = time.time()
    ((_, server_time),) = database.query(statement("doctor/common/whoami"))
    received_at = time.time()
    for skew, side in ((sent_at - server_time, "ahead of"), (server_time - received_at, "behind")):
        if skew > MAX_SKEW_S:
            description = f"the clock of this host is {about_duration(skew)} {side} the database's"
            yield KINDS["clock_skew"].found(description, "timedatectl set-ntp true")


def crowding(database: Database, settings: Settings) -> Iterator[Finding]:
    """Yield a finding if the relays could take a large part of the server's connections."""
    if (warning := connections.crowding(database, settings)) is not None:
        yield KINDS["connections_scarce"].found(warning, SHOW_URLS)


def notifications(database: Database, listener: Database, origin: str, timeout: float) -> Iterator[Finding]:
    """Send a NOTIFY on a random channel through `database`, and yield a finding unless `listener` receives it within
    half of `timeout`. If `listener` is behind a pooler in transaction mode, yield a finding for that instead.

    Args:
        origin: the key or variable that holds the listener's URL.
        timeout: the listener's timeout, in seconds.
    """
    # The wait must end before the listener's deadline, or a lost notification looks like an unresponsive server.
    seconds = timeout / 2
    channel = f"relay_probe_{secrets.token_hex(4)}"
    try:
        conn = listener.connection()
        if listener.pooled and not keeps_backend(listener.query, listener.query_on_new_connection):
            yield KINDS["pooler"].found(f"{origin} leads through a pooler in transaction mode", SHOW_URLS)
            return
        conn.execute(statement("process/process/listen_to_probe").replace("$probe", channel).encode(), prepare=False)
        database.query(statement("process/process/notify_probe"), {"channel": channel})
        if list(conn.notifies(timeout=seconds, stop_after=1)):
            return
        reason = f"a probe did not arrive within {seconds:g} s"
    except RelayError as error:
        reason = str(error)
    except psycopg.Error as error:
        reason = str(translated(error))
    yield KINDS["notifications_lost"].found(f"notifications do not reach {origin}: {mask_url(reason)}", SHOW_URLS)
