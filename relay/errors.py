"""The package's exceptions. All derive from `RelayError`, and `exit_code` is the exit code of the command."""

SETUP_COMMAND = "relay apply --setup"
RUN_SETUP = f"as the owner, run: {SETUP_COMMAND}"
"""The advice in every error about a missing step of the setup of an adopted table."""
NAME_SERVICES_FIRST = 'if services share this database, first give each file its own service = "NAME"'
"""Precedes the advice to apply a missing sink. Another file's apply may have removed it, and would be undone."""


class RelayError(Exception):
    """The base class. The message names the expected value, the actual one, and the remedy."""

    exit_code = 1


class ActionRequired(RelayError):
    """A failure that lasts until an operator acts. The message names the action."""


class UsageError(RelayError):
    """Wrong usage or configuration: nothing was changed.

    A write raises this error if the connection is not supported, if an `await` is missing, if a session writes on
    several connections, or if a task cannot join its caller's transaction.
    """

    exit_code = 2


class CheckFailed(RelayError):
    """A check, such as `relay status --check`, found a problem."""

    exit_code = 3


class ConfigError(UsageError):
    """The configuration is invalid. `problems` has one message for each mistake."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class SchemaMismatch(ActionRequired):
    """The database's schema is older or newer than this release understands.

    If the schema is missing, `publish` and `enqueue` raise the driver's own error instead.
    """


class DatabaseUnavailable(RelayError):
    """The database cannot be reached or refuses to work now. Trying again later may help."""


class ConnectionRefused(DatabaseUnavailable):
    """A new connection was refused, perhaps at a limit of connections. Those that are open may still work."""


class DatabaseTooSlow(DatabaseUnavailable):
    """A statement exceeded its timeout or was cancelled, or the client lacked the memory to read a large message."""


class InvalidMessage(RelayError, ValueError):
    """A field of a message is invalid. The error begins with the field's path: `payload.items[3]`.

    For example, the field has a NUL character, half of a surrogate pair, NaN, Infinity, or a type that JSON lacks.
    """


class NoTransaction(RelayError):
    """The connection would commit at once, so the write would not be part of the caller's transaction.

    To write without a transaction on purpose, pass `require_transaction=False`. The error has these causes:

    - psycopg is in autocommit mode outside a transaction, or SQLAlchemy's isolation level is `AUTOCOMMIT`.
    - asyncpg or Django is outside a transaction.
    - An SQL `COMMIT` has ended psycopg2's transaction.
    - An asynchronous write is awaited after its transaction has ended.
    """
