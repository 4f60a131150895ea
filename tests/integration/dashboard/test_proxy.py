"""The dashboard behind real nginx, in the configurations that people write."""

import re
from pathlib import Path

import pytest

from relay.dashboard.app import PAGES
from tests.harness.dashboard import PASSWORD, Client, links
from tests.servers.nginx import run_nginx

DOCUMENTED = re.findall(
    r"```nginx\n(.*?)```", (Path(__file__).parents[3] / "docs/operations/dashboard.md").read_text(), re.DOTALL
)[0]
PASS = "proxy_pass http://127.0.0.1:8090"
SETUPS = {
    "documented": (DOCUMENTED, "/relay", "/relay"),
    "nginx's defaults": (f"location / {{ {PASS}; }}", "", None),
    "host without its port": (f"location / {{ {PASS}; proxy_set_header Host $host; }}", "", None),
    "prefix stripped": (f"location /ops/relay/ {{ {PASS}/; }}", "/ops/relay", "ops/relay/"),
    "prefix in a header": (f"location /r/ {{ {PASS}/; proxy_set_header X-Forwarded-Prefix /r; }}", "/r", None),
}


@pytest.mark.parametrize(("locations", "prefix", "configured"), SETUPS.values(), ids=SETUPS)
@pytest.mark.one_case
def test_signing_in_pages_and_actions_work_behind_nginx(stage, locations, prefix, configured):
    stage.fill()
    with (
        stage.serve(path_prefix=configured, hosts='["relay.test", "127.0.0.1"]') as served,
        run_nginx(locations.replace("8090", str(served.server.port))) as port,
    ):
        olga, origin = Client(f"http://127.0.0.1:{port}"), {"Origin": f"http://relay.test:{port}"}
        # As a browser over plain HTTP: it sends no Sec-Fetch-Site.
        olga.session.headers["Host"] = f"relay.test:{port}"
        login = olga.get(f"{prefix}/dead?sink=emails", allow_redirects=False).headers["location"]
        olga.session.headers["Cookie"] = (page := olga.get(login)).headers["set-cookie"].partition(";")[0]
        form = dict(re.findall(r'name="(token|next)" value="([^"]+)"', page.text), name="olga", password=PASSWORD)
        assert olga.post(f"{prefix}/login", {"Origin": "http://evil.example"}, **form).status_code == 403
        response = olga.post(f"{prefix}/login", origin, **form)
        assert response.headers["location"] == f"{prefix}/dead?sink=emails"
        olga.session.headers["Cookie"] = response.headers["set-cookie"].partition(";")[0]
        action = olga.click(dead := olga.page(f"{prefix}/dead"), "Requeue", origin)
        assert "1 done" in olga.wait(action)
        paths = [prefix + path for path in (*PAGES, "/search?q=o-1", "/sinks/orders") if "{" not in path]
        for path in [*paths, action, links(dead, f"{prefix}/dead/")[-1]]:
            urls = re.findall(r' (?:href|src|action|hx-get)="([^"#][^"]*)"', olga.page(path))
            assert [url for url in urls if not url.startswith(f"{prefix}/")] == [], path
        assert [olga.get(url).status_code for url in urls if "/static/" in url] == [200] * 5


def test_a_forwarded_prefix_cannot_lead_to_another_site(stage):
    with stage.serve() as served:
        for prefix in ("//evil.example", "https://evil.example", "/\\evil.example", "/..", '/"x'):
            response = served.stranger().get("/", headers={"X-Forwarded-Prefix": prefix}, allow_redirects=False)
            assert response.headers["location"] == "/login?next=%2F"
