"""Translates psycopg's errors: transient ones to `DatabaseUnavailable`, the others to `ActionRequired`."""

import re
from typing import Final, Literal

import psycopg

from relay.errors import (
    ActionRequired,
    ConnectionRefused,
    DatabaseTooSlow,
    DatabaseUnavailable,
    RelayError,
    SchemaMismatch,
)

# SQLSTATE classes and codes of a restart, a fail-over, a time-out, a conflict, an overload.
TRANSIENT_CLASSES = ("08", "40", "53", "57", "58")
TRANSIENT_CODES = ("25006", "25P03", "55000", "55006", "55P03", "26000", "XX000")
# A published table has no replica identity yet; `relay.maintenance.replica_identity` sets it.
PUBLISHED_CODES = ("55000", "42P10")
# Other errors share these codes. The name of the reporting server function identifies this error in any locale.
PUBLISHED_SOURCE = "CheckCmdReplicaIdentity"
# SQLSTATE classes of an error that one row's values can cause, also inside a function that a statement calls.
ROW_CLASSES = ("21", "22", "23", "2F", "38", "39", "54", "P0")


Role = Literal["relay_writer", "relay_worker", "relay_viewer", "relay_operator", "owner"]
"""The role that a statement needs: one of the group roles, or the owner of the schema."""

_OWNER_REMEDY: Final = (
    "nothing was changed; run it as the owner of the schema, or of the database where there is none yet, or give "
    "whoever that is the script: relay migrate --sql"
)
_MEMBER_REMEDY: Final = (
    "grant {0} to the role that is connected here. If it is a member already, {0} may have been created after the "
    "schema, and lack its privileges: run relay migrate as the owner of the schema"
)

# The three forms in which libpq and psycopg quote the value of a connection parameter.
_BAD_VALUE: Final = re.compile(
    r'invalid "?(\w+)"? value: |invalid integer value .* for connection option "(\w+)"|bad value for (\w+): '
)
# The refusals of PostgreSQL and PgBouncer at a limit of connections.
_CONNECTION_LIMIT: Final = re.compile(
    r"too many (connections|clients)|remaining connection slots|no more connections allowed"
)
_TLS: Final = re.compile(r"SSL error|support SSL|certificate |private key ")
_NO_SERVER: Final = re.compile(r"Connection refused|No such file or directory")
# Matches an application's trigger function in an error's context. In every locale, the function appears with its schema
# and without arguments.
_FOREIGN_TRIGGER: Final = re.compile(r'PL/pgSQL[^.\n]* (?!relay\.)((?:"[^"]+"|\w+)\.(?:"[^"]+"|\w+)\(\))')


class TooLate(psycopg.OperationalError):
    """The server did not answer before the client's deadline."""


def is_row_error(error: BaseException | None) -> bool:
    """Return whether the values of a row can have caused the error. Its text may then quote them."""
    return isinstance(error, psycopg.Error) and (error.sqlstate or "").startswith(ROW_CLASSES)


def is_lock_timeout(error: RelayError) -> bool:
    """Return whether a statement gave up waiting for a lock."""
    return isinstance(error.__cause__, psycopg.errors.LockNotAvailable)


def translated(error: psycopg.Error, needs: Role = "relay_worker") -> RelayError:
    """Return the `RelayError` for an error of psycopg.

    Args:
        needs: the role to name if a privilege is missing.
    """
    state = error.sqlstate
    text = str(error).strip().splitlines()[0] if str(error).strip() else type(error).__name__
    if isinstance(error, TooLate) or state == "57014":
        return DatabaseTooSlow(f"{text} ({state or 'no answer'})")
    if state is None:
        is_disconnected = isinstance(error, psycopg.OperationalError | psycopg.InterfaceError)
        return DatabaseUnavailable(text) if is_disconnected else ActionRequired(text)
    if state in PUBLISHED_CODES and error.diag.source_function in (PUBLISHED_SOURCE, None):
        return DatabaseUnavailable(
            f"{text} ({state}): a table of your own needs a primary key or a REPLICA IDENTITY. In the schema relay, "
            "relays set that within seconds; where none runs: relay migrate"
        )
    if state.startswith(TRANSIENT_CLASSES) or state in TRANSIENT_CODES:
        return DatabaseUnavailable(f"{text} ({state})")
    if function := _foreign_trigger_function(error, state):
        return ActionRequired(f"{text} ({state}), in {function}, which a trigger or an event trigger of yours calls")
    if state == "42501":
        remedy = _OWNER_REMEDY if needs == "owner" else _MEMBER_REMEDY.format(needs)
        return ActionRequired(f"{text} ({state}): {remedy}")
    if state in ("3F000", "42P01", "42703", "42883"):
        remedy = "if it is newer than this release, upgrade the relay, else run: relay migrate"
        return SchemaMismatch(f"{text} ({state}): the schema is missing or does not fit; {remedy}")
    if state == "2BP01":
        # The detail names the objects, and holds no data.
        dependents = "; ".join((error.diag.message_detail or "").splitlines())
        return ActionRequired(f"{text} ({state}): {dependents}")
    return ActionRequired(f"{text} ({state})")


def _foreign_trigger_function(error: psycopg.Error, state: str) -> str | None:
    """Return the application's function that caused the error in a trigger, or None."""
    if not state.startswith(("42", "3F", "23", "P0")):
        return None
    match = _FOREIGN_TRIGGER.search(error.diag.context or "")
    return match[1] if match else None


def not_connected(error: psycopg.Error, needs: Role, origin: str | None) -> RelayError:
    """Return the `RelayError` for a failed connection attempt.

    A refusal has no SQLSTATE, and its text is in the server's language. So the text only chooses the advice.

    Args:
        origin: the file and key, or the variable, that the address came from. With None there is no advice.
    """
    relay_error = translated(error, needs)
    text = str(relay_error)
    has_timed_out = isinstance(error, TooLate | psycopg.errors.ConnectionTimeout)
    if isinstance(relay_error, DatabaseUnavailable) and error.sqlstate is None and not has_timed_out:
        relay_error = ConnectionRefused(text)
    if match := _BAD_VALUE.search(text):
        name = "".join(match.groups(""))
        return type(relay_error)(
            f'the parameter "{name}" has an invalid value; correct {origin or "the connection string"}'
        )
    if _CONNECTION_LIMIT.search(text):
        return type(relay_error)(f"{text}; raise that limit, or let other clients take fewer connections")
    if origin is None:
        return relay_error
    if "no password supplied" in text:
        remedy = f"set PGPASSWORD, or add the password to {origin}"
    elif "FATAL" not in text and _TLS.search(text):
        remedy = f"check sslmode, sslrootcert, sslcert and sslkey in {origin}"
    elif "FATAL" not in text and _NO_SERVER.search(text):
        remedy = f"start PostgreSQL there, or correct {origin}"
    elif 'database "' in text and "does not exist" in text:
        remedy = f"create that database, or correct {origin}"
    elif any(word in text for word in ("authentication", 'role "', "pg_hba.conf")):
        remedy = f"correct the user or the password in {origin}, or what the server allows"
    else:
        remedy = f"the address is from {origin}"
    return type(relay_error)(f"{text}; {remedy}")
