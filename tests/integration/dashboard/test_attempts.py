"""The stored attempts of a message: their bound, their way with the row, and who may read the texts of exceptions."""

import json

import pytest

from tests.harness.cli import call
from tests.harness.dashboard import links, words

SECRET = "4111-secret"


@pytest.fixture
def relay(stage, monkeypatch, capsys):
    """Runs a command as a role, or as the owner, and returns what it has printed."""

    def run(role, line):
        monkeypatch.setenv("RELAY_DATABASE_URL", stage.url_of(role) if role else stage.url)
        monkeypatch.chdir(stage.folder)
        assert call(*line.split()) == 0
        return capsys.readouterr().out

    return run


def test_only_the_latest_attempts_are_kept_and_equal_tracebacks_once(stage, relay):
    (id,) = stage.dead()
    for attempt in range(1, 101):
        stage.fail("dead", attempt, f"error {attempt // 10}", "x" * 10_000)
    attempts = json.loads(relay("operator", f"dead show {id} --json"))["failed_attempts"]
    assert [(one["attempt"], one["error"]) for one in attempts] == [(n, f"error {n // 10}") for n in range(81, 101)]
    assert {one["traceback"] for one in attempts} == {"x" * 8000}
    assert stage.sql("select length(failed_attempts::text) / 8000 from relay.dead") == [(3,)]


def test_the_attempts_follow_a_requeue_and_a_move_but_not_a_replacement(stage, relay):
    (id,) = stage.dead()
    stage.fail("dead", 1, "KeyError", "in look_up\x1b[2J", f"KeyError: {SECRET}")
    stage.sql("update relay.dead set dedupe_key = 'd'")
    relay("operator", f"dead requeue {id} --yes")
    for source, target in (("emails", "orders"), ("orders", "emails")):
        relay(None, f"messages move --sink {source} --to-sink {target} --yes")
    assert "in look_up\\x1b[2J" in relay("operator", f"messages show {id}")
    assert SECRET in relay("operator", f"messages show {id} --payload")
    stage.sql("""insert into relay.outbox (sink, kind, payload, dedupe_key, on_duplicate)
                 values ('emails', 'SendReceipt', '1', 'd', 'replace')""")
    assert stage.sql("select id, failed_attempts, error_texts from relay.outbox") == [(id, None, None)]


@pytest.mark.parametrize(("masks", "readers"), [(None, {"olga", "root"}), ('["**.number"]', {"root"})])
def test_the_text_is_shown_on_request_to_those_who_see_whole_payloads(stage, masks, readers):
    (id,) = stage.dead()
    stage.sql("insert into relay.outbox (sink, kind, payload) values ('emails', 'SendReceipt', '1')")
    for table in ("dead", "outbox"):
        stage.fail(table, 1, "KeyError", "in <look_up>", f"in <look_up> {SECRET}")
    with stage.serve(masks=masks) as served:
        users = {name: served.user(name) for name in ("vera", "olga", "root")}
        for path in (f"/dead/{id}?", links(users["vera"].page("/messages?sink=emails"), "/messages/")[0] + "&"):
            for user in users.values():
                page = user.page(path)
                assert "in <look_up>" in words(page)
                assert SECRET not in page
            assert {name for name, user in users.items() if SECRET in user.get(path + "show=text").text} == readers
