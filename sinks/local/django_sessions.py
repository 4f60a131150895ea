"""Resets the database session of a Django connection that outlives a job, so that the next job finds it as new.

A session that cannot be reset is closed instead, which costs the next job only a new connection.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from importlib.resources import files
from typing import Any, Final

_RESET: Final = files("sinks.local").joinpath("reset_session.sql").read_text(encoding="utf-8")
_IDLE: Final = 0
"""libpq's `PQTRANS_IDLE`."""


def reset_kept_session(connection: Any) -> None:
    """Reset the session of an open connection. `set_up_kept_session` must follow before its next use."""
    if connection.vendor != "postgresql" or pool_of(connection) is not None:
        connection.close()
        return
    with _closing_on_failure(connection):
        _reset(connection.connection)
        _forget_session(connection)


def set_up_kept_session(connection: Any) -> None:
    """Repeat what Django and the application do after connecting, such as setting the time zone and the role."""
    with _closing_on_failure(connection):
        connection.init_connection_state()
        import_module("django.db.backends.signals").connection_created.send(type(connection), connection=connection)


def reset_returned_sessions(pool: Any) -> None:
    """Make Django's pool reset each connection that it gets back. A job may return one at any time, by closing it."""
    if "putconn" not in vars(pool):
        pool.putconn = partial(_reset_and_return, pool, partial(type(pool).putconn, pool))


def pool_of(connection: Any) -> Any:
    """Return the pool from which Django takes this connection, or None."""
    return getattr(connection, "pool", None) if connection.vendor == "postgresql" else None


def _reset_and_return(pool: Any, put_back: Callable[[Any], None], driver_connection: Any) -> None:
    try:
        with _closing_on_failure(driver_connection):
            _reset(driver_connection)
            pool._configure(driver_connection)  # Django sets the time zone and the role here. It has no public name.
    finally:
        put_back(driver_connection)  # The pool replaces a closed connection.


@contextmanager
def _closing_on_failure(connection: Any) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        connection.close()
        if not isinstance(error, Exception):
            raise


def _reset(driver_connection: Any) -> None:
    with driver_connection.cursor() as cursor:
        cursor.execute(_RESET)
    if driver_connection.info.transaction_status != _IDLE:
        raise ConnectionError("a rollback of the open transaction would undo the reset")


def _forget_session(connection: Any) -> None:
    """Call `close`, but keep the session. Backends such as django-tenants' remember their `search_path` until then."""
    driver_connection = connection.connection
    connection.connection = None
    try:
        connection.close()
    finally:
        connection.connection = driver_connection
