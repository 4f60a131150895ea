"""Keeps the tenant that a job activates with django-tenants from reaching later jobs.

That library stores the tenant on the thread's connection object, even across reconnects. Only its middleware resets it.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final

_BACKEND: Final = "django_tenants.postgresql_backend.base"


def active_tenants() -> dict[str, tuple[Any, bool]]:
    """Return the arguments of `set_tenant` for each of this thread's connections, by alias."""
    return {conn.alias: (conn.tenant, conn.include_public_schema) for conn in _connections()}


def restore_tenants(saved_tenants: Mapping[str, tuple[Any, bool]]) -> None:
    """Restore the tenants that `active_tenants` returned. All other connections return to the public schema."""
    # Setting a tenant clears Django's cache of content types, so unchanged connections are left alone.
    for connection in _connections():
        if connection.alias in saved_tenants:
            if connection.tenant is not saved_tenants[connection.alias][0]:
                connection.set_tenant(*saved_tenants[connection.alias])
        elif connection.schema_name != sys.modules["django_tenants.utils"].get_public_schema_name():
            connection.set_schema_to_public()


def _connections() -> list[Any]:
    if _BACKEND not in sys.modules:
        return []
    return [
        conn for conn in sys.modules["django.db"].connections.all(initialized_only=True) if hasattr(conn, "set_tenant")
    ]
