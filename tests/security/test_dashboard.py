"""What a stranger, a viewer, another site and a writer can do to the dashboard. Routes come from its own table."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest
from starlette.routing import Route

from relay.dashboard import access
from relay.dashboard.actions.kinds import KINDS
from relay.dashboard.app import PAGES, routes
from tests.harness.command import Command
from tests.harness.dashboard import PASSWORD, RUNNING, SCHEDULE, Client, Served, Stage, links, next_page, words
from tests.hostile.rows import HOSTILE

FILTERS: dict[str, dict[str, Any]] = {
    "requeue": {},
    "discard": {},
    "cancel": {"sink": "orders", "state": "due"},
    "send": {"sink": "emails", "state": "later"},
    "stop": RUNNING,
    "release": {"sink": "orders"},
    "pause": {"sink": "orders"},
    "resume": {"sink": "orders"},
    "hold": {"kind": "Other"},
    "end": {"hold": 1},
    **{f"{verb}_schedule": {"schedule": "nightly"} for verb in ("pause", "resume", "run")},
}
OF_CUTOVERS = ("set", "pause_cutover", "rollback")
TABLES = ("outbox", "dead", "stuck_keys", "sinks", "holds", "actions", "audit", "running_jobs")
SECRET = "s" * 32
SCRIPT = "\"'><script>alert(1)</script><img src=x onerror=alert(1)>"


@pytest.fixture
def served(stage: Stage) -> Iterator[Served]:
    stage.fill()
    with stage.serve(masks='["payload.card.number", "headers.token"]') as one:
        yield one


def contents(stage: Stage) -> list[Any]:
    return [stage.sql(f"select t::text from relay.{table} t order by 1") for table in TABLES]


def posts(served: Served) -> list[str]:
    """Every route that takes more than GET, but for signing in and out."""
    found = [
        route.path
        for route in routes(served.server.site)
        if isinstance(route, Route) and (route.methods or set()) - {"GET", "HEAD"}
    ]
    assert len(found) > 2
    return [path for path in found if path not in ("/login", "/logout")]


def test_a_stranger_sees_no_page(served: Served) -> None:
    stranger = served.stranger()
    for path in PAGES:
        response = stranger.get(path.format(id=1, name="orders") + "?show=download", allow_redirects=False)
        assert (response.status_code, response.text) == (303, "")
        assert response.headers["location"].startswith("/login?next=")
    assert stranger.get("/", headers={"HX-Request": "true"}).headers["HX-Redirect"] == "/login?next=%2F"
    assert stranger.get("/static/%2e%2e/app.py").status_code == 404


def test_only_an_operator_s_own_form_changes_anything(stage: Stage, served: Served) -> None:
    olga, vera, stranger = served.user("olga"), served.user("vera"), served.stranger()
    stage.sql(SCHEDULE)
    assert {*FILTERS, *OF_CUTOVERS} == KINDS.keys()
    ours = olga.token()
    refused: list[tuple[Client, str, dict[str, str]]] = [
        (stranger, stranger.token(), {}),
        (stranger, ours, {}),
        (vera, vera.token(), {}),
        (olga, "", {}),
        (olga, vera.token(), {}),
        (olga, ours, {"Origin": "http://evil.example"}),
        (olga, ours, {"Origin": "http://127.0.0.1:1"}),
        (olga, ours, {"Origin": "null"}),
        (olga, ours, {"Sec-Fetch-Site": "same-site"}),
    ]
    for name in OF_CUTOVERS:
        for client, token, headers in refused:
            assert client.post("/actions", headers, token=token, action=name, adoption="jobs").status_code == 403
    for name, filter in FILTERS.items():
        action = olga.count(name, **filter)
        phrase = "".join(re.findall(r"Type <code>(.*?)</code>", olga.page(action)))
        form = {"action": name, "phrase": phrase, "reason": "forged", **filter}
        if name == "discard":
            form |= {"now": 1, "id": stage.sql("select min(id) from relay.dead")[0][0]}
        before = contents(stage)
        for route in posts(served):
            path = route.format(id=action.rpartition("/")[2])
            for client, token, headers in refused:
                assert client.post(path, headers, token=token, **form).status_code == 403, (name, path, headers)
            olga.get(path, params={"token": ours, **form})
        assert served.user("root").post(f"{action}/confirm", **form).status_code == 400, "not the one who counted"
        olga.post(f"{action}/resume")
        assert contents(stage) == before, "an action that is not confirmed cannot be resumed either"
        assert olga.post(f"{action}/confirm", {"Origin": served.base}, **form).status_code == 303
        olga.wait(action)
        assert contents(stage) != before, "the same form works for its owner"
        stage.dead()
    assert "<button" not in vera.page("/dead").partition("Search</button>")[2]


def test_without_an_operator_url_nobody_changes_anything(stage: Stage) -> None:
    (id,) = stage.dead()
    with stage.serve(operator_url=None) as served:
        root = served.user("root")
        assert [root.post(path.format(id=1), action="discard").status_code for path in posts(served)] == [403] * 4
        assert "Payloads are read through operator_url" in words(root.get(f"/dead/{id}?show=text").text)


def test_the_browser_is_restricted(served: Served) -> None:
    olga = served.user()
    for path in ("/", "/login", "/static/style.css", "/nothing"):
        headers = olga.get(path).headers
        assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
        assert "unsafe" not in headers["Content-Security-Policy"]
        assert headers["X-Content-Type-Options"] == "nosniff"
    assert olga.get("/").headers["Cache-Control"] == "no-store"
    for host in ("evil.example", "localhost.evil.example:80", "localhost:80@evil.example", ""):
        assert olga.get("/login", headers={"Host": host}).status_code == 400, "DNS rebinding"
    assert olga.get("/login", headers={"Host": "[::1]:8090"}).status_code == 200


def test_signing_in(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    client = served.stranger()
    planted = client.token()
    assert client.post("/login", token="", name="olga", password=PASSWORD).status_code == 403
    for target in ("//evil.example", "/\\evil.example", "https://evil.example", "/\t/evil.example", "/x\r\nA: b"):
        assert client.post("/login", name="olga", password=PASSWORD, next=target).headers["location"] == "/"
    response = client.post("/login", name="olga", password=PASSWORD, next="/dead?sink=emails")
    assert response.headers["location"] == "/dead?sink=emails"
    assert "httponly; samesite=lax" in response.headers["set-cookie"]
    assert client.token() != planted
    client.post("/logout")
    assert client.get("/").url.endswith("/login?next=%2F")
    assert client.post("/login", name="x" * 70_000).status_code == 400

    monkeypatch.setattr(access, "LOGIN_PERIOD_S", 3600.0)
    for name in ("vera", "nobody"):
        assert [client.post("/login", name=name, password="").status_code for _ in range(6)] == [403] * 5 + [429]
    assert client.post("/login", name="vera", password=PASSWORD).status_code == 429
    monkeypatch.setattr(access, "LOGIN_PERIOD_S", 0.0)
    monkeypatch.setattr(access, "SESSION_S", -1)
    assert client.post("/login", name="vera", password=PASSWORD).status_code == 303
    assert client.get("/", allow_redirects=False).status_code == 303, "a session ends"


def test_a_cookie_holds_while_secret_and_password_do(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    with stage.serve(secret=SECRET) as served:
        olga = served.user()

    def status(secret: str | None) -> int:
        with stage.serve(secret=secret) as served:
            cookies = olga.session.cookies.get_dict()
            return served.stranger().get("/routes", cookies=cookies, allow_redirects=False).status_code

    assert [status(SECRET), status("t" * 32), status(None)] == [200, 303, 303]
    monkeypatch.setattr("tests.harness.dashboard.USERS", '[dashboard.users.olga]\npassword = "another password"\n')
    assert status(SECRET) == 303


def test_a_copy_of_the_cookie_ends_with_the_session(stage: Stage, served: Served) -> None:
    olga, elsewhere, copy = served.user(), served.user(), served.stranger()
    copy.session.cookies.update(olga.session.cookies)
    token = copy.token()
    copy.page("/routes")
    olga.post("/logout")
    assert copy.post("/actions", token=token, action="pause", sink="orders").status_code == 403
    assert copy.get("/routes", allow_redirects=False).status_code == 303
    elsewhere.page("/routes")


def test_a_sign_out_reaches_the_processes_that_share_the_secret(stage: Stage) -> None:
    (id,) = stage.dead()
    with stage.serve(secret=SECRET) as first, stage.serve(secret=SECRET) as second:
        root, copy = first.user("root"), second.stranger()
        copy.session.cookies.update(root.session.cookies)
        copy.page("/routes")
        assert root.post("/logout").status_code == 303
        assert copy.get("/routes", allow_redirects=False).status_code == 303

        stage.sql("revoke select on relay.ended_sessions from relay_operator")
        copy.page("/routes")
        assert copy.get(f"/dead/{id}?show=text").status_code == 403
        assert copy.post("/actions", action="pause", sink="orders").status_code == 503


def test_no_filter_shows_a_viewer_its_value_or_outlasts_an_erasure(stage: Stage) -> None:
    relay = Command(stage.url, stage.folder)
    write = "insert into relay.outbox (kind, key, dedupe_key, payload, headers) values ('Send', %s, %s, '1', %s)"
    for option in ("--header=Authorization=t0ken", "--key=t0ken", "--dedupe-key=t0ken"):
        stage.sql(write, "t0ken", "t0ken", '{"Authorization": "t0ken"}')
        assert relay.json("messages", "cancel", option, "--sink=emails", "--yes")["matched"] == 1
    relay("hold", "--header", 'Authorization:="t0ken"', "--reason", "leaked")
    with stage.serve() as served:
        root, vera = served.user("root"), served.user("vera")
        root.act("hold", header="Authorization: t0ken")
        assert stage.count("holds where header_values[1] = '\"t0ken\"'") == 2
        for path in ("/", "/audit", "/actions", "/actions/1", "/keys"):
            assert "t0ken" not in vera.page(path), path
        assert vera.page("/audit").count("Authorization") == 3
        root.act("hold", key="t0ken")
    relay("release-hold", "--all")
    relay("erase", "--header", "Authorization=t0ken", "--yes")
    assert "t0ken" not in str(contents(stage))


def test_a_proxy_is_believed_only_with_its_secret(stage: Stage, served: Served) -> None:
    def status(served: Served, **headers: str) -> int:
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return served.stranger().get("/routes", headers=sent, allow_redirects=False).status_code

    assert status(served, X_User="olga", X_Relay_Proxy_Secret="") == 303
    with stage.serve("paul = {}", proxy_header="X-User", proxy_secret=SECRET) as behind:
        assert status(behind, X_User="paul", X_Relay_Proxy_Secret=SECRET) == 200
        assert status(behind, X_User="paul") == 303
        assert status(behind, X_User="paul", X_Relay_Proxy_Secret=SECRET[1:]) == 303
        assert status(behind, X_User="unlisted", X_Relay_Proxy_Secret=SECRET) == 303
        assert behind.stranger().post("/login", name="paul", password="").status_code == 403


def test_payloads_are_hidden_then_masked_in_every_view(stage: Stage, served: Served) -> None:
    text = '{"card": {"number": "secret-4111"},  "total": 9.90}'
    (id,) = stage.dead(payload=text)
    stage.sql("insert into relay.outbox (kind, payload, headers) values ('Send', %s, '{\"token\": \"t0p\"}')", text)
    vera, olga, root = map(served.user, ("vera", "olga", "root"))
    (live,) = links(olga.page("/messages?sink=emails"), "/messages/")
    for path in (f"/dead/{id}?", f"{live}&"):
        assert "9.90" not in root.page(path)
        assert [vera.get(f"{path}show={way}").status_code for way in ("text", "raw", "download")] == [403] * 3
        assert '"number": "***" }, "total": 9.90 }' in words(page := olga.page(f"{path}show=text"))
        assert not re.search("secret-|t0p", page)
        assert not re.search("73 65 63|t0p", olga.page(f"{path}show=raw"))
        assert olga.get(f"{path}show=download").text == text.replace("secret-4111", "***")
        assert "000000 7b 22 63 61 72 64" in words(root.page(f"{path}show=raw"))
        exact = root.get(f"{path}show=download")
        assert (exact.content, exact.headers["content-type"]) == (text.encode(), "application/octet-stream")
    assert "No such message is dead" in olga.page("/dead?error=secret-4111"), "a search reaches no payload"

    stage.sql("update relay.dead set payload = null, body = '\\x00ff4111' where id = %s", id)
    assert "masks cannot be applied" in olga.page(f"/dead/{id}?show=raw")
    assert olga.get(f"/dead/{id}?show=download").status_code == 403
    assert root.get(f"/dead/{id}?show=download").content == b"\x00\xff\x41\x11"


def test_a_mask_reaches_the_arguments_of_a_sidekiq_job(stage: Stage, served: Served) -> None:
    (id,) = stage.dead(payload='[42, {"card": {"number": "secret-4111", "brand": "visa"}}]')
    olga = served.user("olga")
    for path in (f"/dead/{id}?show=text", "/dead?arguments=1"):
        page = olga.page(path)
        assert ("visa" in page, "secret-" in page) == (True, False)


def test_what_others_wrote_is_never_markup(stage: Stage, served: Served) -> None:
    stage.dead(kind=SCRIPT, error=SCRIPT, payload='"<script>alert(1)</script>"')
    for change in (
        "dead set key = $1, dedupe_key = $1, past_errors = array[$1]",
        "outbox set kind = $1, last_error = $1, key = $1",
        "stuck_keys set key = $1, reason = $1",
        "holds set kind = $1, key = $1, reason = $1",
        "destinations set destination = $1, reason = $1",
        "relays set worker = $1, version = $1, sinks = jsonb_build_object($1, jsonb_build_object('waits', $1)),"
        " adoptions = jsonb_build_object($1, jsonb_build_object('table', $1, 'sink', $1, 'waits', $1))",
        "claims set worker = $1",
        "running_jobs set kind = $1, key = $1, relay = $1",
        "routes set kind = $1",
    ):
        stage.sql(f"update relay.{change}".replace("$1", f"$x${SCRIPT}$x$::text"))
    root = served.user("root")
    path = root.count("pause", sink="orders")
    root.confirm(path, reason=SCRIPT)
    root.wait(path)
    root.act("send", sink="emails", state="retrying", kind=SCRIPT)
    stage.store_figures()
    with psycopg.connect(stage.url, application_name=SCRIPT) as holder:
        holder.execute("select pg_current_xact_id()")
        paths = [path for path in PAGES if "{" not in path and path != "/search"]
        paths += [f"/search?q={SCRIPT}", "/sinks/orders", path, links(root.page("/messages"), "/messages/")[0]]
        paths += [links(root.page("/dead"), "/dead/")[0] + "?show=text", f"/dead?kind={SCRIPT}", f"/?sink={SCRIPT}"]
        for path in paths:
            page = root.page(path)
            assert "&lt;script&gt;alert" in page, path
            assert not re.search("<script>|<img src=x", page), path


def test_no_row_of_a_writer_breaks_a_page(stage: Stage, served: Served) -> None:
    for row in HOSTILE:
        columns = {"kind": "'Send'", "payload": "'{}'", "sink": "'emails'", **row.columns}
        with suppress(psycopg.Error):
            stage.sql(f"insert into relay.outbox ({', '.join(columns)}) values ({', '.join(columns.values())})")
    copied = "id, sink, shard, kind, key, payload, body, headers, message_id, dedupe_key, created_at, expires_at"
    stage.sql(f"insert into relay.dead ({copied}, attempts, error) select {copied}, 1, kind from relay.outbox")
    root, found = served.user("root"), list[str]()
    for first in ("/dead", "/messages?sink=emails", "/messages?sink=emails&state=later"):
        path: str | None = first
        while path:
            page = root.page(path)
            assert len(page) < 200_000
            found, path = found + links(page, "/dead/"), next_page(page)
    assert len(found) == stage.count("dead") > 100
    path = "/search?q=*"
    while path:
        path = next_page(root.page(path))
    for path in found:
        assert len(root.page(f"{path}?show=text")) < 2_000_000
