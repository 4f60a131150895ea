"""Authentication, CSRF protection and security headers."""

import hashlib
import hmac
import re
import secrets
import time
from collections import OrderedDict
from collections.abc import Mapping
from typing import Final, NamedTuple

from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from relay.config.dashboard import PATH_PREFIX, DashboardSettings, User

SESSION_S: Final = 12 * 3600
MAX_FAILED_LOGINS: Final = 5
LOGIN_PERIOD_S: Final = 60.0
"""One address may fail `MAX_FAILED_LOGINS` times for one user name within this many seconds."""
PROXY_SECRET: Final = "X-Relay-Proxy-Secret"  # noqa: S105  (the name of a header)
HEALTH_PATHS: Final = ("/healthz", "/livez", "/readyz")
"""The paths of a relay's health checks. The dashboard answers them too, without asking the database."""
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}


class Person(NamedTuple):
    """A user who is signed in. `may_act` is True for an operator, provided that `dashboard.operator_url` is set."""

    name: str
    may_act: bool
    payloads: str
    """How this user sees payloads and headers: `none` (not at all), `masked` or `unmasked`."""
    session: str | None = None
    """The token that identifies the session; None for single sign-on."""


class Access:
    """Authenticates the configured users. Only the thread of the event loop calls `sign_in`."""

    def __init__(self, settings: DashboardSettings) -> None:
        self._settings = settings
        self.secret = settings.secret or secrets.token_urlsafe(32)
        self._failed_logins: OrderedDict[tuple[str, str], list[float]] = OrderedDict()

    def person(self, request: Request) -> Person | None:
        """Return the configured user that the trusted proxy's header names or, for a request that is not from that
        proxy, the user of a valid session cookie; None if there is no such user."""
        settings = self._settings
        session = request.session
        token = None
        if settings.proxy_header and self._is_from_proxy(request):
            # Require exactly one header. If a proxy appends its header to the client's, the client could otherwise
            # choose the user.
            names = request.headers.getlist(settings.proxy_header)
            name = names[0] if len(names) == 1 else ""
            user = settings.users.get(name)
        else:
            name = session.get("user", "")
            token = csrf_token(request) if name else None
            user = settings.users.get(name)
            if not (
                user
                and session["until"] > time.time()
                and _equals_securely(session["proof"], self._password_digest(user))
            ):
                return None
        if user is None:
            return None
        return Person(name, user.role == "operator" and settings.operator_url is not None, user.payloads, token)

    def address(self, request: Request) -> str:
        """Return the client's address.

        Behind a trusted proxy, this is the forwarded address. Otherwise all clients would share the proxy's address,
        and one client's failed logins could lock out the others.
        """
        forwarded = request.headers.getlist("x-forwarded-for") if self._is_from_proxy(request) else []
        if forwarded:
            # The proxy adds the last entry. The client may have sent the others.
            return forwarded[-1].rpartition(",")[2].strip()[:100]
        return request.client.host if request.client else ""

    def must_wait(self, address: str, name: str) -> bool:
        """Return whether `address` has failed to sign in as `name` `MAX_FAILED_LOGINS` times in `LOGIN_PERIOD_S`."""
        return len(self._recent_failures(address, name)) >= MAX_FAILED_LOGINS

    def sign_in(self, request: Request, address: str, name: str, password: str) -> bool:
        """Begin a new session and return True if the password is right. Otherwise count a failure for `must_wait`,
        which the caller must check first. An unknown name takes as long as a wrong password."""
        user = self._settings.users.get(name)
        if not _equals_securely(password, user.password if user else None) or user is None:
            self._failed_logins[address, name[:200]] = [*self._recent_failures(address, name), time.monotonic()]
            self._failed_logins.move_to_end((address, name[:200]))
            # Evict entries by age. With a size limit, an attacker could reset a count by trying other names.
            while self._failed_logins and not self._recent_failures(*next(iter(self._failed_logins))):
                self._failed_logins.popitem(last=False)
            return False
        # Replace the CSRF token, because an attacker who planted the anonymous cookie knows the old token.
        request.session.clear()
        request.session.update(user=name, proof=self._password_digest(user), until=time.time() + SESSION_S)
        csrf_token(request)
        return True

    def _is_from_proxy(self, request: Request) -> bool:
        return _equals_securely(request.headers.get(PROXY_SECRET, ""), self._settings.proxy_secret)

    def _recent_failures(self, address: str, name: str) -> list[float]:
        return [
            failed_at
            for failed_at in self._failed_logins.get((address, name[:200]), ())
            if failed_at > time.monotonic() - LOGIN_PERIOD_S
        ]

    def _password_digest(self, user: User) -> str:
        """Return a digest of the user's password, kept in the session, so that a new password ends the user's
        sessions."""
        return hmac.new(self.secret.encode(), f"password {user.password}".encode(), "sha256").hexdigest()


def csrf_token(request: Request) -> str:
    """Return the CSRF token that this session's forms carry, creating it if needed."""
    if "token" not in request.session:
        request.session["token"] = secrets.token_urlsafe(32)
    return str(request.session["token"])


def is_forged(request: Request, form: Mapping[str, str], hosts: tuple[str, ...]) -> bool:
    """Return whether a form comes from another site, or lacks the session's CSRF token."""
    has_token = _equals_securely(form.get("token", ""), request.session.get("token"))
    return not (has_token and _is_same_origin(request.headers, hosts))


def _is_same_origin(headers: Headers, hosts: tuple[str, ...]) -> bool:
    # Browsers send this header over HTTPS and to localhost. Pages cannot forge it, and it stays correct when a proxy
    # rewrites Host.
    if "sec-fetch-site" in headers:
        return headers["sec-fetch-site"] == "same-origin"
    if "origin" not in headers:
        return True
    origin = headers["origin"].partition("://")[2].lower()
    host = headers["host"].lower()
    if _without_port(origin) == _without_port(host):
        # nginx's $host has no port.
        return host in (origin, _without_port(origin))
    # By default, nginx replaces Host by the address of the dashboard.
    return _without_port(origin) in set(hosts) - set(DashboardSettings.model_fields["hosts"].default)


def _without_port(host: str) -> str:
    return re.sub(r":[0-9]+\Z", "", host)


def _equals_securely(actual: str, expected: str | None) -> bool:
    """Return whether the texts are equal, in a time that reveals not even the length of `expected`. False if `expected`
    is None."""
    digests = [hashlib.sha256(text.encode(errors="replace")).digest() for text in (actual, expected or "")]
    return hmac.compare_digest(*digests) and expected is not None


class PathPrefix:
    """ASGI middleware that removes the configured `prefix` from the path, unless a proxy has done so. It stores the
    prefix for links in `scope["prefix"]`: the configured one, else that of the header `X-Forwarded-Prefix`."""

    def __init__(self, app: ASGIApp, prefix: str) -> None:
        self._app = app
        self._prefix = prefix

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"]
        forwarded = Headers(scope=scope).get("x-forwarded-prefix", "").removesuffix("/")
        if f"{path}/".startswith(f"{self._prefix}/"):
            path = path.removeprefix(self._prefix) or "/"
        prefix = self._prefix or (forwarded if PATH_PREFIX.fullmatch(forwarded) else "")
        await self._app({**scope, "path": path, "prefix": prefix}, receive, send)


class Guard:
    """ASGI middleware that checks the `Host` header, and adds `HEADERS` and `Cache-Control` to every response.

    A host that is not in `hosts` gets status 400. The `HEALTH_PATHS` are answered for any host, because a load balancer
    sends its target's address as the host.
    """

    def __init__(self, app: ASGIApp, hosts: tuple[str, ...]) -> None:
        self._app = app
        self._hosts = hosts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                headers["Cache-Control"] = "no-cache" if scope["path"].startswith("/static/") else "no-store"
            await send(message)

        is_known_host = _without_port(Headers(scope=scope).get("host", "").lower()) in self._hosts
        app = self._app if is_known_host else PlainTextResponse("Unknown host name: add it to dashboard.hosts.\n", 400)
        if scope["path"] in HEALTH_PATHS:
            app = PlainTextResponse("ok\n")
        await app(scope, receive, send_with_headers)
