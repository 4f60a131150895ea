"""The `[dashboard]` section. Commands that do not serve or check it need none of its secrets."""

import re
from typing import Annotated, Literal

from pydantic import AfterValidator, Field, ValidationInfo, field_validator

from relay.config.sources import Sources
from relay.config.types import Frozen, Seconds, Url
from relay.config.validation import build, build_one_key

PATH_PREFIX = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*")


def _validate_address(text: str) -> str:
    match = re.fullmatch(r"(\[[0-9A-Fa-f:.]+\]|[\w.-]+):([0-9]{1,5})", text)
    if not match or int(match[2]) > 65535:
        raise ValueError("HOST:PORT, such as 127.0.0.1:8090")
    return text


def _validate_host(text: str) -> str:
    if not re.fullmatch(r"\[[0-9A-Fa-f:.]+\]|[\w.-]+", text):
        raise ValueError("a host name without scheme and port, such as relay.example.com")
    return text.lower()


def _validate_prefix(text: str) -> str:
    path = f"/{text.strip('/')}".removesuffix("/")
    if not PATH_PREFIX.fullmatch(path):
        raise ValueError("a path without scheme and host, such as /relay")
    return path


def _validate_mask(path: str) -> str:
    root, *rest = path.split(".")
    if root not in ("payload", "headers", "**") or not all(rest):
        raise ValueError('a path that begins with payload, headers or **, such as "payload.card.number"')
    return path


Secret = Annotated[str, Field(min_length=32)]


class User(Frozen):
    """A user of the dashboard."""

    password: Annotated[str, Field(min_length=12)] | None = Field(default=None, repr=False)
    """The password for signing in. A user without one can sign in only through single sign-on."""
    role: Literal["viewer", "operator"] = "viewer"
    """The user's privileges. A `"viewer"` has read-only access. An `"operator"` may also run actions."""
    payloads: Literal["none", "masked", "unmasked"] = "none"
    """What the user sees of payloads and headers: nothing, all but the values in `masks`, or everything."""


class DashboardSettings(Frozen):
    """The dashboard. Only the process that serves it needs these secrets. See docs/operations/dashboard.md."""

    address: Annotated[str, AfterValidator(_validate_address)] = "127.0.0.1:8090"
    """The address on which the dashboard listens. In a container, use `"0.0.0.0:8090"`."""
    with_run: bool = False
    """If true, `relay run` also serves the dashboard."""
    hosts: tuple[Annotated[str, AfterValidator(_validate_host)], ...] = ("localhost", "127.0.0.1", "[::1]")
    """The host names that browsers may use. Any other `Host` header is refused, which stops DNS rebinding.

    If a proxy sends another name in that header, list both names.
    """
    path_prefix: Annotated[str, AfterValidator(_validate_prefix)] = ""
    """The path under which a proxy serves the dashboard, such as `/relay`. The proxy may strip it or pass it on.

    Without this setting, the dashboard uses the header `X-Forwarded-Prefix`.
    """
    https: bool = False
    """True if browsers connect through a TLS proxy. The session cookie is then sent over HTTPS only."""
    url: Url | None = None
    """The connection to the primary, as a member of `relay_viewer`.

    The dashboard only reads through it. The default is `database.url`.
    """
    standby_url: Url | None = None
    """A connection to a standby, as a member of `relay_viewer`. Lists and statistics are then read there."""
    operator_url: Url | None = None
    """A connection to the primary, as a member of `relay_operator`. Actions and payloads need it.

    With `secret`, it also lets a sign-out reach other processes, and outlast a restart.
    """
    timeout: Seconds = 2.0
    """The time limit of one statement."""
    secret: Secret | None = Field(default=None, repr=False)
    """The key that signs cookies.

    By default it is random, so a restart signs everybody out. If several processes serve one URL, give all of them the
    same value.
    """
    proxy_secret: Secret | None = Field(default=None, repr=False)
    """A secret which proves that a request comes from your proxy."""
    proxy_header: str | None = None
    """For single sign-on, the header in which the proxy sends the user's name. It requires `proxy_secret`."""
    masks: tuple[Annotated[str, AfterValidator(_validate_mask)], ...] = ()
    """The paths of the values to hide in payloads and headers, such as `"payload.card.number"`."""
    users: dict[str, User] = Field(default_factory=dict)
    """The users, by name. The dashboard needs at least one."""

    @field_validator("proxy_header")
    @classmethod
    def _only_with_secret(cls, header: str | None, info: ValidationInfo) -> str | None:
        if header and info.data.get("proxy_secret", "") is None:
            raise ValueError("this key only with proxy_secret: without it, anybody could send the header")
        return header


def read_dashboard(sources: Sources) -> DashboardSettings | None:
    """Return `[dashboard]` with its `${…}` references resolved, or None if it cannot be built.

    Problems are recorded in `sources`, not raised.
    """
    sources.resolve(("dashboard",))
    return build(sources, DashboardSettings, ("dashboard",))


def runs_with_relay(sources: Sources) -> bool:
    """Return whether `relay run` also serves the dashboard (`dashboard.with_run`). No other key or secret is read.

    Raises:
        ConfigError: the value is not a boolean.
    """
    return build_one_key(sources, DashboardSettings, ("dashboard",), "with_run").with_run
