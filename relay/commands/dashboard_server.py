"""The dashboard's HTTP server, for `relay dashboard` and `relay run`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from relay.errors import UsageError

if TYPE_CHECKING:
    from relay.config.settings import Settings
    from relay.dashboard.server import Server


def dashboard_server(settings: Settings) -> Server:
    """Return the dashboard's HTTP server, not yet started.

    Raises `UsageError`, with the install command, if the extra `dashboard` is missing.
    """
    try:
        from relay.dashboard.server import Server
    except ModuleNotFoundError as error:
        from relay.basics.installation import install_command

        raise UsageError(f"the dashboard needs the package {error.name}: {install_command('dashboard')}") from error
    return Server(settings)
