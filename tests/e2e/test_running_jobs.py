"""`relay messages list --running` and `relay messages cancel --running`, against relays that run Python jobs."""

import json
import time

import psycopg
import pytest

from tests.harness.command import Command
from tests.harness.consuming import Shop, new_broker
from tests.harness.local_sinks import configure, ids, job, wait_for
from tests.servers.base import wait_until

FOREVER = json.dumps([{"sleep": 600}])
BLOCKING = {"order": "key", "after_dead": "block", "concurrency": 4, "batch_messages": 100}


@pytest.fixture
def cli(outbox):
    return Command(outbox.url, outbox.folder)


def listed(cli, count, *filters):
    """The running jobs, once there are so many."""
    found = []

    def is_complete():
        found[:] = cli.json("messages", "list", "--running", *filters)
        return len(found) == count

    wait_until(is_complete, interval=0.3, what=f"{count} running jobs")
    return found


@pytest.mark.one_case
@pytest.mark.parametrize(("kind", "executor"), [("Work", "thread"), ("Work", "process"), ("WorkAsync", "thread")])
def test_a_job_that_hangs_is_found_and_ended_and_its_key_goes_on(outbox, cli, kind, executor):
    configure(outbox, executor=executor, **BLOCKING)
    (hangs,) = outbox.insert(kind=kind, key="a", payload=FOREVER)
    (behind,) = outbox.insert(kind=kind, key="a", payload="[{}]")
    (other,) = outbox.insert(kind="Work", key="b\x1b", payload=json.dumps([{"until": "go"}]))
    with outbox.relay() as relay:
        assert {one["id"] for one in listed(cli, 2)} == {hangs, other}
        (one,) = listed(cli, 1, "--key", "a")
        assert (one["kind"], one["attempt"], one["cancelled"], one["running_seconds"] >= 1) == (kind, 1, False, True)
        assert "b\\x1b" in cli("messages", "list", "--running")
        plain = cli.run("messages", "cancel", str(hangs), "--yes")
        assert (plain.returncode, "--running" in plain.stdout) == (1, True)
        assert cli.run("messages", "cancel", "--running", str(behind), "--yes").returncode == 1
        assert cli.json("messages", "cancel", "--running", "--all", "--dry-run")["matched"] == 2
        assert outbox.count() == 3
        done = cli.json("messages", "cancel", "--running", one["message_id"], "--yes", "--reason", "it hangs")
        assert (done["cancelled"], done["too_late"]) == (1, 0)
        wait_for(outbox, "done")
        assert [one["id"] for one in listed(cli, 1)] == [other]
        (outbox.folder / "go").touch()
        outbox.wait_until_empty()
        wait_until(lambda: not outbox.count(table="running_jobs"), what="the last report")
        assert [event["kind"] for event in relay.events("job_cancelled")] == [kind]
        assert relay.events("message_dead") == []
    assert (ids(outbox, "begun").count(hangs), ids(outbox, "done")) == (1, [behind, other])
    assert (outbox.count(table="dead"), outbox.count(table="stuck_keys")) == (0, 0)
    audited = outbox.sql("select changed, filter -> 'running', reason from relay.audit where command ~ 'cancel'")
    assert audited == [(1, True, "it hangs")]


def test_a_job_that_was_only_fetched_ahead_is_not_running_and_can_be_cancelled(outbox, cli):
    configure(outbox, **BLOCKING)
    with outbox.relay():
        first, second = outbox.insert(2, kind="Work", key="a", payload=json.dumps([{"until": "go"}]))
        wait_for(outbox, "begun")
        cli("messages", "cancel", str(second), "--yes")
        assert [one["id"] for one in listed(cli, 1)] == [first]
        (outbox.folder / "go").touch()
        outbox.wait_until_empty()
    assert ids(outbox, "begun") == [first]


@pytest.mark.one_case
@pytest.mark.parametrize("dedupe_key", ["report", None])
def test_a_cancelled_job_does_not_run_again_if_its_relay_dies_first(outbox, cli, dedupe_key):
    configure(outbox, **BLOCKING)
    (hangs,) = outbox.insert(kind="Work", key="a", payload=FOREVER, dedupe_key=dedupe_key)
    (behind,) = outbox.insert(kind="Work", key="a", payload="[{}]")
    with outbox.relay() as relay:
        listed(cli, 1)
        relay.kill()
    outbox.sql("update relay.running_jobs set valid_until = now() + '1 hour'")
    cli("messages", "cancel", "--running", str(hangs), "--yes")
    outbox.expire_claims()
    with outbox.relay():
        outbox.wait_until_empty()
    assert (ids(outbox, "begun"), listed(cli, 0), outbox.count(table="dead")) == ([hangs, behind], [], 0)


@pytest.mark.one_case
@pytest.mark.parametrize("keys", [{"order": "key", "workers": 2}, {}], ids=["ordered", "unordered"])
def test_a_cancelled_job_keeps_its_keys_until_it_has_ended(request, outbox, cli, keys):
    shop = Shop(outbox, new_broker(request, "table"), cleanup_timeout="200ms", **keys)
    tick = """insert into relay.outbox (kind, dedupe_key, payload, headers)
              values ('a', 'report', '{"n": 2}', '{"relay.schedule": "report"}') returning id"""
    with outbox.relay() as relay:
        with shop.gate("gate"):
            shop.write({"n": 0, "gate": "gate"}, key="a", dedupe_key="report")
            (one,) = listed(cli, 1)
            for _ in range(2):
                assert cli.json("messages", "cancel", "--running", str(one["id"]), "--yes")["cancelled"] == 1
            wait_until(lambda: relay.events("handler_stuck"), what="the job being stuck")
            assert (outbox.sql(tick), outbox.sql("select relay.cancel('report')")) == ([], [(False,)])
            with psycopg.connect(outbox.url) as conn:
                conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
                assert not conn.execute(tick.replace("returning id", "on conflict do nothing")).rowcount
            shop.write({"n": 1}, key="a")
            shop.write({"n": 9}, key="b")
            wait_until(lambda: 9 in shop.numbers())
            assert not keys or shop.numbers("begun") == [0, 9]
        wait_until(lambda: outbox.sql(tick), what="a free dedupe_key")
        shop.wait_until_finished()
        assert relay.events("message_dead") == []
    assert (sorted(shop.numbers("begun")), shop.numbers("failed")) == ([0, 1, 2, 9], [0])


def test_a_cancelled_job_that_ends_while_the_schema_does_not_fit_leaves_no_claim(request, outbox, cli):
    shop = Shop(outbox, new_broker(request, "table"), cleanup_timeout="200ms", lease="4s", send_timeout="2s")
    with outbox.relay() as relay:
        with shop.gate("gate"):
            shop.write({"n": 0, "gate": "gate"}, dedupe_key="report")
            (one,) = listed(cli, 1)
            cli("messages", "cancel", "--running", str(one["id"]), "--yes")
            wait_until(lambda: relay.events("handler_stuck"), what="the job being stuck")
            outbox.sql("alter table relay.outbox rename to away")
        wait_until(lambda: not outbox.count(table="claims"), timeout=40, what="the end of the claim")
        outbox.sql("alter table relay.away rename to outbox")
        shop.write({"n": 1})
        outbox.wait_until_empty()
    assert shop.numbers("begun") == [0, 1]


def test_a_job_from_a_broker_is_listed_stopped_and_acknowledged(request, outbox, cli):
    shop = Shop(outbox, new_broker(request, "redis"), concurrency=1)
    outbox.sql("alter function relay.store_job_failure rename to away")  # Otherwise the outbox would take the job over.
    shop.write({"n": 0, "until": "never"}, {"n": 1})
    with outbox.relay():
        shop.wait_for(1, "begun")
        shop.write({"n": 2}, sink="billing")  # It waits for the slot, and is not running.
        wait_until(lambda: outbox.count("sink = 'billing'", table="claims"), what="its claim")
        time.sleep(2.5)
        (one,) = listed(cli, 1)
        assert (one["id"], one["message_id"]) == (None, shop.notes("begun")[0]["message_id"])
        cli("messages", "cancel", "--running", one["message_id"], "--yes")
        shop.wait_until_finished()
    assert (sorted(shop.numbers("begun")), sorted(shop.numbers()), outbox.count(table="dead")) == ([0, 1, 2], [1, 2], 0)


@pytest.mark.long
def test_a_job_can_be_stopped_while_its_relay_waits_for_it_to_shut_down(outbox, cli):
    configure(outbox)
    hangs = job(outbox, sleep=600)
    with outbox.relay("--grace", "10m") as relay:
        wait_for(outbox, "begun")
        relay.signal(15)
        wait_until(lambda: not outbox.count(table="relays"), what="the relay's deregistration")
        listed(cli, 1)
        cli("messages", "cancel", "--running", str(hangs), "--yes")
        assert relay.exit_code() == 0
    assert outbox.is_empty()


def test_the_command_refuses_what_it_cannot_do(outbox, cli):
    for wrong in (["list", "--error", "x"], ["list", "--after", "1"], ["cancel", "--yes"]):
        assert cli.run("messages", *wrong, "--running").returncode == 2
