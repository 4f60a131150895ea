"""The search box: what it finds, that its steps miss nothing, and what it must not reveal."""

import re
from contextlib import closing
from urllib.parse import quote

import pytest

from relay.basics.statements import statement
from relay.dashboard import lists, search
from relay.dashboard.views import search as view
from relay.database.connection import Database
from tests.harness.dashboard import links, next_page, words
from tests.harness.facts import Facts
from tests.servers.postgres import every_postgres

UUID = "0b7e6f0c-59f4-4b0e-8d5e-3a1c2f9d7e11"
JID = UUID.replace("-", "")[:24]
PENDING = """
insert into relay.outbox (sink, kind, key, payload, headers, message_id, dedupe_key)
values ('orders', 'order.paid', 'order 42', '{"pin": "hush"}', '{"tenant": 7, "Token": "t0p"}', %s, 'once') returning id
"""


def found(page):
    return [int(id) for id in re.findall(r'data-message="(\d+)"', page)]


def steps(client, text):
    path = f"/search?q={quote(text)}"
    while path:
        yield (page := client.page(path))
        path = next_page(page)


def ids(client, text):
    return [id for page in steps(client, text) for id in found(page)]


@pytest.fixture
def small_steps(monkeypatch):
    """A request reads one page of the outbox, or three dead messages, or one batch."""
    monkeypatch.setattr(lists, "SEARCH_S", 0.0)
    monkeypatch.setattr(search, "FIRST_PAGES", 1)
    monkeypatch.setattr(search, "MESSAGES_PER_PAGE", 3)


@every_postgres
def test_each_field_finds_a_message_in_each_state(stage):
    stage.fill()
    ((id,),) = stage.sql(PENDING, UUID)
    texts = {
        "id": [str(id), f" #{id}\n"],
        "message_id": [UUID, UUID.upper(), UUID.replace("-", "")],
        "jid": [JID, f' "{JID.upper()}" ', f"jid={JID}", f"JID-{JID}"],
        "key": ["order 42", ' "order 42" '],
        "dedupe_key": ["once"],
        "header": ["tenant=7", "tenant: 7", 'Token = "t0p"'],
    }
    with stage.serve() as served:
        root, vera = served.user("root"), served.user("vera")
        for state, move in (("due", None), ("dead", stage.kill), ("delivered", stage.deliver)):
            if move:
                move(f"id = {id}")
            for field, forms in texts.items():
                for text in forms if (field, state) != ("dedupe_key", "delivered") else ():
                    said = words("".join(steps(root if field == "header" else vera, text)))
                    assert f"Message {id} {state} found by its {field} " in said, (text, said)
            assert id in ids(vera, "order.paid")
            assert id in ids(vera, "*.pai?")
            if state == "dead":
                stage.sql("delete from relay.dead where id = %s", id)
                ((id,),) = stage.sql(PENDING, UUID)
                texts["id"] = [str(id)]
        assert ids(vera, "order") == ids(root, "tenant=8") == ids(root, "hush") == ids(root, "pin=hush") == []


def test_a_result_shows_the_trace(stage):
    stage.fill()
    stage.sql("update relay.outbox set attempts = 2, past_errors = '{first}', last_error = 'second' where key = 'o-1'")
    stage.sql("update relay.outbox set run_at = 'infinity', hold = 1 where key = 'o-2'")
    stage.sql("update relay.outbox set run_at = 'infinity', destination = 'refunds' where key = 'o-3'")
    stage.sql("update relay.claims set sink = 'orders', ids = array(select id from relay.outbox where key = 'o-4')")
    stage.deliver("key = 'o-1'")
    expected = {
        "o-1": "written .* routed to sink orders failed 2 attempts first second"
        " claimed .* by web-1 delivered .* to topic at 3:1",
        "o-2": "held hold 1: wrong template",
        "o-3": "held .*destination.* no such topic",
        "o-4": "claimed .* by web-1:7:ab",
        "o-5": "due it waits for its turn",
        "blocked": "behind a key .*blocked.* dead",
        "SendReminder": "scheduled for .* in 24 h",
        "SendReceipt": "failed 20 attempts dead .* mailbox 1003 is full",
        "nothing": "Not found .*without a history: emails, orders",
    }
    with stage.serve() as served:
        vera = served.user("vera")
        for text, trace in expected.items():
            assert re.search(trace, said := " ".join(map(words, steps(vera, text)))), said
        (link,) = links(vera.page("/search?q=o-2"), "/messages/")
        assert "hold 1: wrong template" in words(vera.page(link))
        stage.deliver("key = 'o-2'")
        (link,) = links(vera.get(link).text, "/search")
        assert "delivered found by its id" in " ".join(map(words, steps(vera, link.partition("=")[2])))


@pytest.mark.usefixtures("small_steps")
def test_the_steps_find_each_match_once_and_say_not_found_only_at_the_end(stage, monkeypatch):
    monkeypatch.setattr(view, "ROWS", 4)
    stage.sql(
        "insert into relay.outbox (kind, key, payload) select (array['Send', 'order.x'])[n % 2 + 1], 'k' || n % 3, '1'"
        " from generate_series(1, 120) n"
    )
    expected = [id for (id,) in stage.sql("select id from relay.outbox where key = 'k1' order by id")]
    stage.kill("id <= 20")
    for last in (21, 22, 60, 63):
        stage.deliver(f"id <= {last}")
    stage.sql("update relay.outbox set shard = -5 where id % 5 = 0")
    with stage.serve() as served:
        vera = served.user("vera")
        assert sorted(ids(vera, "k1")) == expected
        *earlier, last = map(words, steps(vera, "k9"))
        assert {re.findall(r"Reading (\w+) messages", said)[0] for said in earlier} == {"pending", "dead", "delivered"}
        assert ["Not found" in said for said in (*earlier, last)] == [False] * len(earlier) + [True]
        assert "The search is complete" in words(list(steps(vera, "#120"))[-1])
        for after in ("x", "dead.1", "pending.99999999999999999999.1", "pending.9999999999.99999"):
            assert vera.get(f"/search?q=a&after={after}").status_code in (400, 200)


@pytest.mark.usefixtures("small_steps")
@pytest.mark.long
def test_a_message_that_is_delivered_during_the_search_is_found(stage):
    stage.sql(
        "insert into relay.outbox (kind, key, payload) select 'Send', 'k' || n, '1' from generate_series(1, 99) n"
    )
    with stage.serve() as served:
        pages = steps(served.user("vera"), "k99")
        assert found(next(pages)) == []
        stage.deliver("key = 'k99'")
        assert [id for page in pages for id in found(page)] == [99]


@pytest.mark.usefixtures("small_steps")
@pytest.mark.one_case
@pytest.mark.parametrize("then", ["waits", "dies", "is delivered"])
def test_a_message_that_is_requeued_between_the_passes_is_found(stage, then):
    write = "insert into relay.outbox (kind, key, payload) select 'Send', %s, '1' from generate_series(1, %s)"
    stage.sql(write, "wanted", 1)
    stage.sql(write, "other", 9)
    stage.kill("true")
    stage.sql(write, "wanted", 1)
    with stage.serve() as served, closing(Database(stage.url)) as database:
        matches, moves = [], ["Reading dead messages (", "Reading pending messages again"]
        for page in steps(served.user("vera"), "wanted"):
            matches += found(page)
            if moves and moves[0] in words(page):
                moves.pop(0)
                if moves:
                    assert database.query(
                        statement("admin/dead/requeue"), {"ids": [1], "again": False, "keep_expiry": False}
                    )
                elif then != "waits":
                    (stage.kill if then == "dies" else stage.deliver)("id = 1")
    assert matches == [11, 1]


def test_a_search_confirms_no_guess_of_what_the_user_cannot_see(stage):
    ((id,),) = stage.sql(PENDING, UUID)
    with stage.serve(masks='["**.token"]') as served:
        vera, olga, root = map(served.user, ("vera", "olga", "root"))
        assert [ids(user, "tenant=7") for user in (vera, olga, root)] == [[], [id], [id]]
        assert [ids(user, "Token=t0p") for user in (vera, olga, root)] == [[], [], [id]]
        assert olga.page("/search?q=Token=t0p") == Facts("not searched ... masked")
        assert vera.page("/search?q=tenant=7") == Facts("not searched ... your user")
        assert list(steps(vera, "tenant=7"))[-1] == Facts("Not found ... key, dedupe_key or kind")
        assert not re.search("t0p|hush", root.page("/search?q=once"))
        assert olga.post("/actions", action="hold", header="Token=t0p").status_code == 400
    with stage.serve(operator_url=None) as served:
        assert "through operator_url, which is not set" in served.user("root").page("/search?q=tenant=7")


@pytest.mark.long
def test_control_characters_are_shown_as_escapes_and_still_match(stage):
    key = "a\x1b[2J\n\u202eb"
    for one in (key, "other"):
        stage.sql("insert into relay.outbox (kind, key, payload) values ('Send', %s, '1')", one)
    with stage.serve() as served:
        olga, quoted = served.user(), quote(key)
        assert ids(olga, key) == ids(olga, r"a\x1b[2J\n\u202eb") == [1]
        for path in (
            "/search?q=", "/?sink=", "/sinks/", "/keys?sink=", "/keys?header=", "/dead?kind=", "/dead?error=",
            "/dead?sink=", "/dead?after=", "/messages?sink=", "/messages?key=", "/login?next=",
        ):  # fmt: skip
            assert not re.search("[\x1b\u202e]", olga.get(path + quoted).text), path
        action = olga.click(olga.page(f"/messages?sink=emails&key={quoted}"), "Cancel all that match")
        olga.confirm(action)
        assert "\x1b" not in olga.wait(action)
    assert stage.sql("select key from relay.outbox") == [("other",)]
