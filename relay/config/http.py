"""The `[http]` section: the address at which a relay serves its health checks and metrics."""

from collections.abc import Mapping
from typing import Annotated

from pydantic import AfterValidator, Field

from relay.config.types import Frozen, Seconds


def split_address(address: str) -> tuple[str, int]:
    """Split `HOST:PORT` or `[::1]:PORT` into the host and the port.

    Raises:
        ValueError: `address` has another form. The message describes the expected one.
    """
    host, colon, port = address.rpartition(":")
    if not (colon and port.isdecimal() and int(port) < 2**16):
        raise ValueError('HOST:PORT, such as "0.0.0.0:8080"')
    return host.strip("[]"), int(port)


def _validate_address(address: str) -> str:
    split_address(address)
    return address


class HttpSettings(Frozen):
    """The server for a relay's `/livez`, `/readyz` and `/metrics`. See docs/operations/monitoring.md."""

    address: Annotated[str, AfterValidator(_validate_address)] | None = Field(default=None, description="HOST:PORT")
    """The address to listen on, as `HOST:PORT` or `[::1]:PORT`.

    Without it, there is no server. The option `--http` overrides this setting.
    """
    stuck_after: Seconds = 120.0
    """The time by which one of the relay's threads may overrun its time limit before `/livez` fails.

    The claims of such a worker are then no longer renewed, so that other workers take its messages.
    """

    def chosen_address(self, option: str | None, env: Mapping[str, str]) -> tuple[str | None, str]:
        """Return the address to listen on, if there is one, and its origin for errors. `option` is that of `--http`."""
        if option:
            return option, "--http"
        if self.address:
            return self.address, "http.address"
        # The Docker image sets this variable, because its health check needs an address whatever the command is.
        return env.get("OUTBOX_RELAY_HTTP_FALLBACK"), "HEALTH_PORT or PORT"
