"""The dashboard's URL routes, and the sign-in, CSRF and role checks that precede a view. A view is a function from a
`Visit` to a response; all but login run in a thread pool."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import parse_qsl

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.middleware.sessions import SessionMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from relay.dashboard.access import SESSION_S, Guard, PathPrefix, Person, is_forged
from relay.dashboard.formats import FOLDER, link
from relay.dashboard.queries import describe_problem
from relay.dashboard.site import Site, Visit
from relay.dashboard.views import actions, contents, cutovers, messages, overview, running, search, sinks, system
from relay.errors import RelayError, UsageError
from relay.runtime.log import log

View = Callable[[Visit], Response]
MAX_FORM_BYTES: Final = 64 * 1024
FORM_TIMEOUT_S: Final = 10.0
"""Seconds within which a client must send its form."""
MAX_VALUE_LENGTH: Final = 4000
"""The limit of one form or query value, in characters. An error may quote a value, and masking passwords in an error
takes quadratic time."""

PAGES: Final[dict[str, View]] = {
    "/": overview.overview,
    "/search": search.results,
    "/sinks/{name}": sinks.sink,
    "/messages": messages.waiting,
    "/messages/{id}": contents.live_message,
    "/running": running.jobs,
    "/dead": messages.dead,
    "/dead/{id}": contents.dead_message,
    "/keys": messages.keys,
    "/relays": system.relays,
    "/routes": system.routes,
    "/cutovers": cutovers.cutovers,
    "/database": system.database,
    "/actions": actions.listed,
    "/actions/{id}": actions.show,
    "/audit": system.audit,
}
"""The GET views, for every signed-in user. None of them changes anything."""

CHANGES: Final[dict[str, View]] = {
    "/actions": actions.count,
    "/actions/{id}/confirm": actions.confirm,
    "/actions/{id}/stop": actions.stop,
    "/actions/{id}/resume": actions.resume,
}
"""The POST views, for operators."""


def routes(site: Site) -> list[BaseRoute]:
    """Return the dashboard's URL routes: pages, actions, login, logout and static files."""
    return [
        *(Route(path, _endpoint(site, view), methods=["GET"]) for path, view in PAGES.items()),
        *(Route(path, _endpoint(site, view), methods=["POST"]) for path, view in CHANGES.items()),
        Route("/login", _endpoint(site, _login), methods=["GET", "POST"]),
        Route("/logout", _endpoint(site, _logout), methods=["POST"]),
        Mount("/static", StaticFiles(directory=FOLDER / "static")),
    ]


def application(site: Site) -> ASGIApp:
    """Return the dashboard's ASGI application."""
    sessions = Middleware(
        SessionMiddleware,
        secret_key=site.access.secret,
        # With this prefix, a browser lets no other host of the domain set the cookie.
        # The prefix requires the path "/", so dashboards that share a host need different cookie names.
        session_cookie=("__Host-relay" if site.config.https else "relay") + site.config.path_prefix.replace("/", "."),
        max_age=SESSION_S,
        https_only=site.config.https,
    )
    app = Starlette(routes=routes(site), middleware=[sessions])
    app.router.redirect_slashes = False
    return PathPrefix(Guard(app, site.config.hosts), site.config.path_prefix)


def _endpoint(site: Site, view: View) -> Callable[[Request], Awaitable[Response]]:
    async def endpoint(request: Request) -> Response:
        is_post = request.method == "POST"
        params = await _read_parameters(request)
        person, problem = await _identify(site, request)
        visit = Visit(site, request, person, params or {})
        if params is None:
            return visit.refuse(400, "Bad request", "The request is too long or too slow, or has a NUL character.")
        if is_post and is_forged(request, params, site.config.hosts):
            hint = "Behind a proxy, dashboard.hosts must have the host name that the browser uses."
            return visit.refuse(403, "Refused", f"This form is not from your session. Load the page again. {hint}")
        if view is _login:
            return view(visit)
        if view is _logout:
            return await run_in_threadpool(view, visit)
        if person is None:
            return visit.refuse(403, "Refused", "Sign in first.") if is_post else _to_login(visit)
        if is_post and problem:
            return visit.refuse(503, "Not done", problem)
        if is_post and not person.may_act:
            return visit.refuse(403, "Refused", "Actions need the role operator, and dashboard.operator_url.")
        return await run_in_threadpool(_run_view, view, visit)

    return endpoint


async def _identify(site: Site, request: Request) -> tuple[Person | None, str | None]:
    """Return the user who is signed in, and the error if it is unknown whether the user has signed out elsewhere."""
    person = site.access.person(request)
    if person is None or person.session is None:
        return person, None
    try:
        has_signed_out = await run_in_threadpool(site.sign_outs.has, person.session)
    except RelayError as error:
        # The dashboard must stay readable during an outage.
        return person._replace(payloads="none"), describe_problem(error)
    return (None if has_signed_out else person), None


def _run_view(view: View, visit: Visit) -> Response:
    try:
        return view(visit)
    except UsageError as error:
        return visit.refuse(400, "Bad request", str(error))
    except RelayError as error:
        return visit.refuse(503, "Not done", describe_problem(error))


async def _read_parameters(request: Request) -> dict[str, str] | None:
    """Return the form of a POST, or else the query parameters, without empty values. Several values of `id` are joined
    by commas. Return None if they are too long or contain a NUL, or if the client is too slow or disconnected."""
    text = request.scope["query_string"]
    if request.method == "POST":
        text = b""
        try:
            async with asyncio.timeout(FORM_TIMEOUT_S):
                async for chunk in request.stream():
                    text += chunk
                    if len(text) > MAX_FORM_BYTES:
                        return None
        except ClientDisconnect, TimeoutError:
            return None
    pairs = parse_qsl(text.decode(errors="replace"))
    # A browser changes the line breaks in a field, so a form carries the filter of a list URL-encoded.
    pairs += parse_qsl(dict(pairs).get("filter", ""))
    params = {name: value for name, value in pairs if name != "filter"}
    if "id" in params:
        params["id"] = ",".join(value for name, value in pairs if name == "id")
    return None if any("\0" in value or len(value) > MAX_VALUE_LENGTH for value in params.values()) else params


def _to_login(visit: Visit) -> Response:
    request = visit.request
    query = request.scope["query_string"].decode(errors="replace")
    target = visit.link("/login", next=link(request.scope["path"]) + (f"?{query}" if query else ""))
    if "hx-request" in request.headers:
        return Response(status_code=401, headers={"HX-Redirect": target})
    return RedirectResponse(target, 303)


def _login(visit: Visit) -> Response:
    request = visit.request
    access = visit.site.access
    # Redirect only to local paths. Browsers read "//host" and "/\host" as another site, and ignore tabs and line breaks
    # in a URL.
    target = visit.params.get("next", "")
    target = target if re.fullmatch(r"/(?![/\\])[!-~]*", target) else "/"
    if request.method != "POST":
        return visit.render("login", next=target, problem=None)
    address = access.address(request)
    name = visit.params.get("name", "")
    if access.must_wait(address, name):
        return visit.render("login", 429, next=target, problem="Too many wrong passwords. Wait a minute.")
    if not access.sign_in(request, address, name, visit.params.get("password", "")):
        # Do not log an unknown name, because it may be a password that was typed into the wrong field.
        user = name if name in visit.site.config.users else None
        log.warning("wrong name or password", code="dashboard_login_failed", user=user, address=address)
        return visit.render("login", 403, next=target, problem="Wrong name or password.")
    return RedirectResponse(request.scope["prefix"] + target, 303)


def _logout(visit: Visit) -> Response:
    person = visit.site.access.person(visit.request)
    visit.request.session.clear()
    if person and person.session:
        try:
            visit.site.sign_outs.add(person.session)
        except RelayError as error:
            text = "A copy of your cookie may still work in another process of the dashboard, or after a restart."
            return visit.refuse(503, "Signed out only here", f"{text} {describe_problem(error)}")
    return RedirectResponse(visit.link("/login"), 303)
