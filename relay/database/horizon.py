"""Finds what holds vacuum back: sessions on the primary and on standbys, replication slots, prepared transactions.

Any role can see the holders and their age in transaction ids. The state and the start time of another role's session
need `pg_read_all_stats`, which is part of `pg_monitor`.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import RelayError

PRIMARY: Final = "primary"
NO_STANDBY: Final = "expected a standby, got a server that is not in recovery: correct database.standbys"


class Holder(NamedTuple):
    """A session, standby, slot or prepared transaction that keeps vacuum from removing dead rows.

    Other users control the text fields, so escape them for display.
    """

    server: str
    """`PRIMARY`, or the name of the standby on which it was found."""
    kind: Literal["session", "standby", "slot", "prepared"]
    """`standby`: the feedback of a standby that has no slot. With a slot, the feedback shows as that `slot`."""
    name: str
    """The pid of a session, the application name of a standby, the name of a slot, the id of a prepared transaction."""
    xid_age: int
    """The number of transaction ids assigned since the oldest one that the holder needs."""
    seconds: float | None
    """Seconds since its transaction began or was prepared. None for a standby, a slot, or a hidden session."""
    writes: bool
    """True if the holder has a transaction id; False if it has only a snapshot."""
    pid: int | None
    role: str | None
    application: str | None
    database: str | None
    state: str | None
    """As in `pg_stat_activity`; `active` or `inactive` for a slot; `prepared`."""
    client: str | None
    """The IP address of the client."""
    backend_type: str | None
    began: int | None = None
    """When its transaction began or was prepared, in microseconds since 2000. With `pid` it identifies the transaction
    of a session.
    """
    xid: str | None = None
    """Its transaction id if it has one, else the oldest id that its snapshot needs."""
    state_seconds: float | None = None
    """Seconds since the session began or finished its last statement."""


class Horizon(NamedTuple):
    """Everything that holds vacuum back, on the primary and its standbys."""

    holders: list[Holder]
    """The holders, oldest first. Short statements are included, so filter by `seconds` or `xid_age`."""
    unread: dict[str, str]
    """Standbys that could not be read, each with the reason."""
    sees_all: bool
    """True if the primary shows this role the state and the times of every session."""


def read_horizon(primary: Database, standbys: Mapping[str, Database] | None = None) -> Horizon:
    """Return what holds vacuum back on the primary and on each standby. Reads only system views.

    Args:
        standbys: by name, as `BaseSettings.standby_urls` gives them.

    Raises:
        DatabaseUnavailable, ActionRequired: the primary cannot be read.
    """
    ((_, sees_all),) = primary.query(statement("database/database/horizon_server"))
    all_holders = holders(primary)
    errors = {}
    for name, standby in (standbys or {}).items():
        try:
            if is_standby(standby):
                all_holders += holders(standby, name)
            else:
                errors[name] = NO_STANDBY
        except RelayError as error:
            errors[name] = str(error)
    return Horizon(sorted(all_holders, key=_oldest_first), errors, sees_all)


def holders(database: Database, server: str = PRIMARY) -> list[Holder]:
    """Return what holds vacuum back on one server, the oldest first, each labelled with the name `server`. Raises as
    `Database.query` does.
    """
    rows = database.query(statement("database/database/horizon_holders"))
    return sorted((Holder(server, *map(_decoded, row)) for row in rows), key=_oldest_first)


def is_standby(database: Database) -> bool:
    """Return whether the server is in recovery. Raises as `Database.query` does."""
    return bool(database.query(statement("database/database/horizon_server"))[0][0])


def _decoded(value: Any) -> Any:
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _oldest_first(holder: Holder) -> tuple[int, bool, float]:
    # While a transaction with an id is open, every new snapshot is as old as that id. The writer is the cause, so it
    # sorts first.
    return -holder.xid_age, not holder.writes, -(holder.seconds or 0.0)
