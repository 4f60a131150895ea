"""Keeps the tenant that a job activates from reaching later jobs of its thread.

django-tenants stores the tenant on the thread's connection object, even across reconnects, and django-multitenant in a
thread-local variable. Only their middleware resets it.
"""

import sys
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

_BACKEND: Final = "django_tenants.postgresql_backend.base"
_MULTITENANT: Final = "django_multitenant.utils"


class Tenants(NamedTuple):
    """The tenants of one thread."""

    by_alias: Mapping[str, tuple[Any, bool]]
    """The arguments of django-tenants' `set_tenant` for each connection. Any other has the public schema."""
    current: Any
    """The current tenant of django-multitenant."""


NO_TENANTS: Final = Tenants({}, None)


def active_tenants() -> Tenants:
    """Return this thread's tenants."""
    get_current_tenant = getattr(sys.modules.get(_MULTITENANT), "get_current_tenant", None)
    by_alias = {conn.alias: (conn.tenant, conn.include_public_schema) for conn in _connections()}
    return Tenants(by_alias, get_current_tenant() if get_current_tenant else None)


def restore_tenants(tenants: Tenants) -> None:
    """Make these the tenants of this thread."""
    if set_current_tenant := getattr(sys.modules.get(_MULTITENANT), "set_current_tenant", None):
        set_current_tenant(tenants.current)
    # Setting a tenant clears Django's cache of content types, so unchanged connections are left alone.
    for connection in _connections():
        if connection.alias in tenants.by_alias:
            if connection.tenant is not tenants.by_alias[connection.alias][0]:
                connection.set_tenant(*tenants.by_alias[connection.alias])
        elif connection.schema_name != sys.modules["django_tenants.utils"].get_public_schema_name():
            connection.set_schema_to_public()


def _connections() -> list[Any]:
    if _BACKEND not in sys.modules:
        return []
    return [
        conn for conn in sys.modules["django.db"].connections.all(initialized_only=True) if hasattr(conn, "set_tenant")
    ]
