"""The way from an empty folder to a finished job, and the tests of an application's jobs."""

import asyncio
import json
import tomllib

import psycopg
import pytest

from relay import UsageError, enqueue, migrate
from relay.testing import Outbox
from tests.harness.command import Command
from tests.harness.examples import BLOCK, EXAMPLES, ROOT, Example, commands

URL = "postgresql:///shop_jobs"


def test_the_example_runs_its_job(database_url, tmp_path):
    example = Example("python-jobs", tmp_path, {URL: database_url})
    *setup, run = example.commands
    example.run(*setup)
    assert "receipt for order 42 in de" in example.run(run)
    assert "receipt" not in example.run(run)


def test_the_manual_shows_the_example():
    text, example = (ROOT / "docs/jobs/writing.md").read_text(), EXAMPLES / "python-jobs"
    assert ("python", (example / "shop.py").read_text()) in BLOCK.findall(text)
    assert "\n".join(commands((example / "README.md").read_text())) in "\n".join(commands(text))


def test_init_takes_a_module_s_file_and_any_url(database_url, tmp_path):
    relay, url = Command(database_url, tmp_path), 'postgresql://a:"b\\@${HOST}/app'
    done = relay.run("init", "--jobs", "./shop/jobs.py", "--jobs", "mails", "--url", url, "--apply", "--json")
    assert json.loads(done.stdout) == {"file": "relay.toml"}, done.stderr
    written = tomllib.loads((tmp_path / "relay.toml").read_text())
    assert (written["sinks"]["jobs"]["jobs"], written["database"]["url"]) == (["shop.jobs", "mails"], url)
    with psycopg.connect(database_url) as conn:
        assert conn.execute("select kind, sink from relay.routes").fetchall() == [("*", "jobs")]
    assert relay.run("init", "--force", "--jobs", "shop:send").returncode == 2


APPLICATION = """
import asyncio
from relay.jobs import current_message, job
SEEN, CONN = [], []

async def start():
    SEEN.append(asyncio.get_running_loop())

def stop():
    SEEN.append("stopped")

@job
def shop_order(number):
    SEEN.append(1 // number)
    shop_mail.enqueue(CONN[0], number)

@job
async def shop_mail(number):
    SEEN.append((current_message().kind, SEEN[0] is asyncio.get_running_loop()))
"""
CONFIGURATION = """
database.url = "${NOT_SET_IN_TESTS}"
sinks.jobs = { type = "local", jobs = "tested_shop", on_start = "tested_shop:start", on_stop = "tested_shop:stop" }
sinks.events = { type = "redis-stream", url = "${NOT_SET_IN_TESTS}" }
routes = [{ kind = "shop_*", sink = "jobs" }, { kind = "order.*", sink = "events" }]
"""


@pytest.fixture
def shop(database_url, tmp_path, monkeypatch):
    (tmp_path / "tested_shop.py").write_text(APPLICATION)
    (tmp_path / "relay.toml").write_text(CONFIGURATION)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with psycopg.connect(database_url) as conn, conn.transaction(force_rollback=True):
        migrate(conn)
        module = __import__("tested_shop")
        module.CONN.append(conn)
        yield module, conn


def test_a_test_runs_what_was_enqueued_through_the_real_configuration(shop):
    module, conn = shop
    module.shop_order.enqueue(conn, 1)
    enqueue(conn, "order.created", {})
    assert [message.kind for message in Outbox(conn).run_jobs()] == ["shop_order", "shop_mail"]
    assert module.SEEN[1:] == [1, ("shop_mail", True), "stopped"]
    assert [message.kind for message in Outbox(conn).published()] == ["order.created"]


def test_an_async_test_is_told_how_to_run_jobs(shop):
    module, conn = shop
    module.shop_mail.enqueue(conn, 1)

    async def test():
        with pytest.raises(UsageError, match="arun_jobs"):
            Outbox(conn).run_jobs()
        first = await asyncio.to_thread(Outbox(conn).run_jobs)
        module.shop_order.enqueue(conn, 1)
        return first + await Outbox(conn).arun_jobs()

    assert [message.kind for message in asyncio.run(test())] == ["shop_mail", "shop_order", "shop_mail"]


def test_the_same_test_passes_after_the_jobs_have_moved_to_a_broker(shop, tmp_path):
    module, conn = shop
    moved = CONFIGURATION.replace('sink = "jobs"', 'sink = "events"')
    consume = 'type = "local", consume = { sink = "events", destinations = "shop", kinds = "shop_*" },'
    (tmp_path / "relay.toml").write_text(moved.replace('type = "local",', consume))
    module.shop_order.enqueue(conn, 1)
    enqueue(conn, "order.created", {})
    assert [message.kind for message in Outbox(conn).run_jobs()] == ["shop_order", "shop_mail"]


@pytest.mark.parametrize(
    ("kind", "error", "words"),
    [
        ("shop_order", ZeroDivisionError, "zero"),
        ("shop_misspelt", UsageError, "no job"),
        ("other", UsageError, "no route"),
    ],
)
def test_a_failure_or_a_gap_in_the_configuration_fails_the_test(shop, kind, error, words):
    module, conn = shop
    enqueue(conn, kind, {"number": 0})
    with pytest.raises(error, match=words):
        Outbox(conn).run_jobs("relay.toml")
    assert (len(Outbox(conn).published()), module.SEEN[-1]) == (1, "stopped")
