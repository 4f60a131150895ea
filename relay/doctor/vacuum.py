"""Reports the sessions, slots, standbys and prepared transactions that have blocked vacuum for too long."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from psycopg.sql import SQL, Composable, Identifier, Literal

from relay.basics.statements import statement
from relay.config.masking import mask_url
from relay.database.connection import Database
from relay.database.horizon import PRIMARY, Holder, Horizon, read_horizon
from relay.doctor.kinds import KINDS
from relay.errors import ActionRequired, DatabaseTooSlow
from relay.telemetry.stats import ServerStats, read_stats
from sinks.doctor import NOT_CHECKED, Finding
from sinks.quantities import about_duration


class Limits(NamedTuple):
    """The age, in `seconds` or `xids`, at which something that blocks vacuum is reported."""

    seconds: float = 300.0
    xids: int = 1_000_000
    """The age in transaction ids, used when no time is known: for a slot, a standby, or a hidden session."""


def holders(
    database: Database, standbys: Mapping[str, Database], limits: Limits, *, has_schema: bool = False
) -> Iterator[Finding]:
    """Yield a finding for each session, slot, standby or prepared transaction that has blocked vacuum beyond `limits`,
    on the primary or a standby, and for an inactive slot of any age. Also yield one for each thing that could not be
    checked, such as an unreachable standby."""
    horizon = read_horizon(database, standbys)
    server = _server_stats(database) if has_schema else None
    for holder in horizon.holders:
        if _is_old(holder, horizon, limits):
            yield _finding(holder)
        elif server and server.oldest_snapshot_seconds >= limits.seconds and _was_observed(holder, horizon, server):
            yield _finding(holder._replace(seconds=server.oldest_snapshot_seconds))
    for name, reason in horizon.unread.items():
        yield KINDS["check_failed"].found(f"could not check standby {name}: {mask_url(reason)}")
    feedback_names = [holder.name for holder in horizon.holders if holder.server == PRIMARY and _is_feedback(holder)]
    if len(feedback_names) > len(standbys):
        description = f"sessions on standbys: database.standbys lists {len(standbys)}, and feedback comes from: "
        yield NOT_CHECKED.found(description + ", ".join(feedback_names))
    if not horizon.sees_all:
        role = Identifier(database.query(statement("doctor/common/whoami"))[0][0])
        description = "since when the sessions of other roles hold vacuum back: that needs pg_read_all_stats"
        yield NOT_CHECKED.found(description, _sql("grant_statistics", role=role))


def _server_stats(database: Database) -> ServerStats | None:
    with suppress(ActionRequired, DatabaseTooSlow):
        stats = read_stats(database)
        if stats and not stats.is_stale:
            return stats.snapshot.server
    return None


def _was_observed(holder: Holder, horizon: Horizon, server: ServerStats) -> bool:
    """Return whether a holder of unknown age has the old snapshot whose age the relays have measured."""
    if holder.seconds is not None or holder.xid is None or _inherits_age(holder, horizon):
        return False
    # A holder's transaction id has 32 bits, and wraps around.
    return 0 < (server.mark[0] - int(holder.xid)) % 2**32 < 2**31


def _is_feedback(holder: Holder) -> bool:
    return holder.kind == "standby" or (holder.kind == "slot" and holder.state == "active" and not holder.database)


def _is_old(holder: Holder, horizon: Horizon, limits: Limits) -> bool:
    if holder.seconds is not None:
        return holder.seconds >= limits.seconds
    if holder.kind == "slot" and holder.state == "inactive":
        return True
    return holder.xid_age >= limits.xids and not _inherits_age(holder, horizon)


def _inherits_age(holder: Holder, horizon: Horizon) -> bool:
    # While a transaction with an id is open, every snapshot is as old as that id. Only that transaction is reported.
    return not holder.writes and any(
        other_holder.writes and other_holder.xid_age == holder.xid_age for other_holder in horizon.holders
    )


def _finding(holder: Holder) -> Finding:
    age = f"{holder.xid_age:,} transaction ids"
    if holder.seconds is not None:
        age = f"{about_duration(holder.seconds)} ({age})"
    description = f"has held vacuum back for {age}: {_describe(holder)}"
    if holder.kind == "prepared":
        command = _sql("rollback_prepared", gid=Literal(holder.name))
        return KINDS["prepared_transaction"].found(f'prepared transaction "{holder.name}" {description}', command)
    if _is_feedback(holder):
        return KINDS["standby_feedback"].found(f'{holder.kind} "{holder.name}" {description}', _sql("oldest_sessions"))
    if holder.kind == "slot":
        command = _sql("drop_slot", slot=Literal(holder.name))
        return KINDS["replication_slot"].found(f'slot "{holder.name}" {description}', command)
    command = _sql("end_session", pid=Literal(holder.pid), xids=Literal(holder.xid_age))
    if holder.server == PRIMARY:
        return KINDS["old_transaction"].found(f"session {holder.pid} {description}", command)
    return KINDS["old_standby_transaction"].found(
        f"session {holder.pid} on standby {holder.server} {description}", command
    )


def _describe(holder: Holder) -> str:
    metadata = {"role": holder.role, "application": holder.application, "database": holder.database}
    labels = [f'{name} "{value}"' for name, value in metadata.items() if value]
    if holder.client:
        labels.append(f"client {holder.client}")
    if holder.state:
        labels.append(holder.state)
    return ", ".join(labels)


def _sql(name: str, **values: Composable) -> str:
    """Return the statement `name` of `sql/doctor/commands.sql` on one line, with `values` filled in."""
    lines = [line.strip() for line in statement(f"doctor/commands/{name}").splitlines() if not line.startswith("--")]
    return SQL(" ".join(lines)).format(**values).as_string() + ";"
