"""The state that all requests share (`Site`), and the context of one request (`Visit`)."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any

from starlette.requests import Request
from starlette.responses import HTMLResponse

from relay.adopt.inventory.report import KindCount, count_jobs
from relay.config.adoptions import AdoptionSettings
from relay.config.dashboard import DashboardSettings
from relay.config.settings import Settings
from relay.dashboard.access import Access, Person, csrf_token
from relay.dashboard.actions.runner import ActionRunner
from relay.dashboard.formats import link, templates
from relay.dashboard.gates import GateResult, costly_gates
from relay.dashboard.queries import BackgroundValue, Panel, PanelReader, Pool
from relay.dashboard.sign_outs import SignOuts
from relay.errors import UsageError

NATIVE_COUNT_S = 60.0
"""The minimum interval between counts of a native table's jobs, in seconds. The relay has no index for these counts."""


class Site:
    """The settings, connection pools and caches that all dashboard requests share.

    `config` is the `[dashboard]` section. Connections are opened only when a request needs them.
    """

    def __init__(self, settings: Settings, config: DashboardSettings) -> None:
        self.settings = settings
        self.config = config
        self.access = Access(config)
        self.templates = templates()
        self._panel_cache: dict[str, Panel[Any]] = {}
        url, standby, operator = (self._url(key) for key in ("url", "standby_url", "operator_url"))
        self.primary = Pool(url or settings.database_url, config.timeout, "relay_viewer")
        self.standby = Pool(standby, config.timeout, "relay_viewer") if standby else None
        self.operator = Pool(operator, config.timeout, "relay_operator") if operator else None
        self.runner = ActionRunner(operator, settings.adopt) if operator else None
        # Without a configured secret, no other process accepts this one's cookies.
        self.sign_outs = SignOuts(self.operator if config.secret else None)
        self.other_servers = {
            name: Pool(url, config.timeout, "relay_viewer") for name, url in settings.standby_urls().items()
        }
        self.native_counts = {
            name: BackgroundValue(partial(self._count_native, adoption), NATIVE_COUNT_S)
            for name, adoption in settings.adopt.items()
        }
        self.costly_gates = {
            name: BackgroundValue(partial(self._check_gates, adoption), NATIVE_COUNT_S)
            for name, adoption in settings.adopt.items()
        }

    def reader(self) -> PanelReader:
        return PanelReader(self.primary, self.standby, self._panel_cache)

    def operator_reader(self) -> PanelReader:
        """Return a reader for data that `relay_viewer` may not read. Without `operator_url`, it connects to `url`."""
        return PanelReader(self.operator or self.primary, None, {})

    def close(self) -> None:
        """Stop the running operator actions after their current batch, so that they can be resumed, and disconnect."""
        if self.runner:
            self.runner.close()
        for pool in filter(None, (self.primary, self.standby, self.operator, *self.other_servers.values())):
            pool.close()

    def _url(self, key: str) -> Callable[[], str] | None:
        url = getattr(self.config, key)
        return None if url is None else partial(self.settings.sources.current, ("dashboard", key), url)

    def _count_native(self, adoption: AdoptionSettings) -> Panel[list[KindCount]]:
        return self.reader().panel(lambda database: count_jobs(database, adoption), name=f"native {adoption.name}")

    def _check_gates(self, adoption: AdoptionSettings) -> Panel[list[GateResult]]:
        sink = self.settings.sinks.get(adoption.sink or "")
        return costly_gates(self.reader(), self.operator_reader(), adoption, sink)


class Visit:
    """One HTTP request as a view sees it: the user, the parameters, and ways to read panels and render a page.

    Args:
        params: the request parameters: the form of a POST, else the query string; without empty values.
    """

    def __init__(self, site: Site, request: Request, person: Person | None, params: Mapping[str, str]) -> None:
        self.site = site
        self.request = request
        self.params = params
        self._person = person
        self.reader = site.reader()
        self.panel = self.reader.panel

    @property
    def person(self) -> Person:
        """The signed-in user. Raises `UsageError` if there is none; `app.py` lets no such request reach a view."""
        if self._person is None:
            raise UsageError("expected a user who is signed in")
        return self._person

    def link(self, path: str, /, **query: Any) -> str:
        """Return the URL of one of the dashboard's paths, under the path prefix; see `formats.link`."""
        return link(self.request.scope["prefix"] + path, **query)

    def render(self, template: str, status: int = 200, *, live: bool = True, **values: Any) -> HTMLResponse:
        """Return the page `templates/TEMPLATE.html`, rendered with `values` and the values that all pages share. The
        default status is 200 even if parts of the page could not be read, so that no load balancer hides it.

        Args:
            live: False for a page that must not refresh itself.
        """
        path = self.request.scope["path"]
        query = {} if self.request.method == "POST" else self.params
        address = self.site.primary.address
        if not address and self.site.standby:
            address = self.site.standby.address
        html = self.site.templates.get_template(f"{template}.html").render(
            values,
            person=self._person,
            token=csrf_token(self.request),
            path=path,
            refreshable=live and status == 200 and self._person is not None,
            given=query,
            link=self.link,
            here=lambda **changes: self.link(path, **{**query, **changes}),
            address=address,
            reading=self.reader,
            standby_lag=self.reader.standby_lag(),
            now=datetime.now(UTC),
        )
        return HTMLResponse(html, status)

    def refuse(self, status: int, title: str, text: str) -> HTMLResponse:
        """Render an error page."""
        return self.render("refused", status, title=title, text=text)
