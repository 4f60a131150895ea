"""The probe that tells a pooler in transaction mode from one in session mode, or from a proxy.

This module imports no third-party library, because an application's own migrations use it too.
"""

from typing import Final

from relay.basics.statements import statement
from relay.database.migrations import Query

CONNECTIONS: Final = 16
"""The number of other connections that the probe tries. Several poolers may share one address."""


def keeps_backend(query: Query, query_on_new_connection: Query) -> bool:
    """Return False if a pooler lends the backend of a connection to other clients between transactions.

    A LISTEN, a setting or a session's lock would stay in such a backend. So this probe comes first, and leaves nothing
    behind. A pooler in transaction mode gives the connection another backend next time, or gives a new connection the
    one that was just used.

    Args:
        query: runs a statement on the connection.
        query_on_new_connection: runs a statement on a new connection to the same address.
    """
    pid_sql = statement("database/database/backend_pid")
    first_pid = query(pid_sql)
    return all(
        query_on_new_connection(pid_sql) != first_pid and query(pid_sql) == first_pid for _ in range(CONNECTIONS)
    )
