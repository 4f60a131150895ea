"""A configuration that is deployed but not in effect is reported. Rollouts and partial configurations are not."""

import json
import os
import signal
from contextlib import closing
from dataclasses import replace

import pytest

from relay.admin.apply import apply
from relay.admin.drift import drift_problems
from relay.config.load import load, load_base
from relay.database.connection import Database
from tests.harness.command import SINKS
from tests.harness.dashboard import words
from tests.harness.facts import Facts
from tests.servers.base import wait_until

COPY = '[[routes]]\nkind = "order.*"\nsink = "emails"\n'
SCHEDULE = '[schedules.report]\ncron = "0 0 1 1 *"\nkind = "SendReport"\n'
EMAILS = '[sinks.emails]\ntype = "memory"\n'
HISTORY = SINKS.replace(EMAILS, EMAILS + 'history = "7d"\n')
LATER = "update relay.configurations set replaced_at = replaced_at - interval '11 minutes'"


def applied(outbox, text, **options):
    (file := outbox.folder / "applied.toml").write_text(text)
    with closing(Database(outbox.url)) as database:
        apply(database, load(file, {"RELAY_DATABASE_URL": outbox.url}), **options)


def drift(outbox, text, *sinks, **env):
    (file := outbox.folder / "deployed.toml").write_text(text)
    with closing(Database(outbox.url)) as database:
        return "\n".join(drift_problems(database, load_base(file, {"RELAY_DATABASE_URL": outbox.url, **env}), sinks))


def use_file(outbox):
    outbox.environment = {"RELAY_DATABASE": json.dumps({"url": outbox.url}), "RELAY_LOG_FORMAT": "json"}


def test_a_route_that_nobody_applied_is_reported_until_the_apply(stage, outbox):
    use_file(outbox)
    deployed = replace(outbox, folder=outbox.broker.folder)
    (deployed.folder / "relay.toml").write_text(SINKS + COPY)
    expected = Facts("route order.* → emails is missing from the database ... relay apply")
    with deployed.relay() as relay, stage.serve() as served:
        wait_until(lambda: outbox.count("sinks::text like '%is missing%'", table="relays"), timeout=60)
        wait_until(lambda: relay.events("config_not_applied"))
        assert relay.events("config_not_applied")[0]["reason"] == expected
        checked = outbox.run_relay("status", "--check")
        assert (checked.returncode, checked.stderr) == (3, expected), "although this host's file was applied"
        assert " ".join(outbox.run_relay("doctor").stdout.split()) == expected
        user = served.user()
        assert words(user.page("/")) == expected

        applied(outbox, SINKS + COPY)
        assert deployed.run_relay("status", "--check").returncode == 0
        wait_until(lambda: "drift" not in words(user.page("/")), timeout=60, interval=1)
        assert len(relay.events("config_not_applied")) == 1
        outbox.sql(LATER)
        assert drift(outbox, SINKS) == "", "a long rollout, in which a relay has the new file"


def test_each_kind_of_difference(outbox):
    applied(outbox, SINKS + COPY + SCHEDULE)
    for text, expected in {
        SINKS + SCHEDULE: "route order.* → emails is only in the database",
        SINKS + COPY: "schedule report is only in the database",
        SINKS + COPY + "share = [0, 50]\n" + SCHEDULE: "differs in share",
        SINKS + COPY + SCHEDULE + 'payload = "hunter2"': "schedule report differs in payload.",
        SINKS + COPY + SCHEDULE + COPY.replace("emails", "emials"): "route order.* → emials is missing",
        SINKS + COPY + COPY: "expected one route",
        HISTORY + COPY + SCHEDULE: "sink emails differs in history",
    }.items():
        assert expected in drift(outbox, text)
    assert drift(outbox, SINKS + SCHEDULE, "orders") == ""
    outbox.sql("delete from relay.routes where kind = 'Send*'")
    assert "route Send* → emails is missing" in drift(outbox, SINKS + COPY + SCHEDULE)


def test_a_partial_configuration_differs_only_in_what_it_says(outbox):
    applied(outbox, HISTORY + SCHEDULE)
    assert drift(outbox, EMAILS + COPY) == "", "a rollout may be about to replace it"
    outbox.sql(LATER)
    routes = SINKS[SINKS.index("[[routes]]") :]
    no_plug_in = SINKS.replace("memory", "absent", 1)
    for text in ("", EMAILS, EMAILS + routes, SINKS.removesuffix(routes), no_plug_in):
        assert drift(outbox, text) == ""
    assert drift(outbox, EMAILS + COPY) == Facts("is missing ... partial")


def test_an_earlier_configuration_is_reported_once_the_rollout_is_overdue(outbox):
    applied(outbox, SINKS + COPY)
    applied(outbox, SINKS)
    assert drift(outbox, SINKS + COPY) == "", "an old relay has restarted with a fresh copy of its file"
    outbox.sql(LATER)
    assert drift(outbox, SINKS + COPY) == Facts("is missing ... A later apply")


def test_a_revert_that_the_apply_at_the_start_skips_is_reported(outbox):
    use_file(outbox)
    (outbox.folder / "relay.toml").write_text(SINKS)
    os.utime(outbox.folder / "relay.toml", (1, 1))
    old = {"OUTBOX_RELAY_APPLY_UNLESS_REPLACED": "1", "RELAY_ROUTES": '[{ kind = "restored", sink = "emails" }]'}
    outbox.environment |= old
    assert outbox.run_relay("apply", "--yes").returncode == 0
    with outbox.relay():
        applied(outbox, SINKS + COPY)
        assert drift(outbox, SINKS, **old) == "", "the rollout has only begun"
    assert json.loads(outbox.run_relay("apply", "--yes", "--json").stdout)["replaced"]
    with outbox.relay() as relay:
        wait_until(lambda: relay.events("config_not_applied"), timeout=60)
        checked = outbox.run_relay("status", "--check")
    assert (checked.returncode, checked.stderr) == (3, Facts("restored ... OUTBOX_RELAY_APPLY_UNLESS_REPLACED"))


def test_an_apply_without_the_variable_of_a_history_keeps_the_history(outbox):
    use_file(outbox)
    applied(outbox, HISTORY)
    (outbox.folder / "relay.toml").write_text(HISTORY.replace("7d", "${KEEP}"))
    refused = outbox.run_relay("apply", "--yes")
    assert (refused.returncode, refused.stderr) == (2, Facts("KEEP"))
    assert outbox.count("history is not null", table="sinks") == 1
    outbox.environment["OUTBOX_RELAY_DJANGO_TRIAL"] = "1"
    assert outbox.run_relay("apply", "--dry-run").returncode == 0


def test_what_an_apply_has_kept_on_purpose_is_no_drift(outbox):
    applied(outbox, HISTORY + '[sinks.old]\ntype = "memory"\n')
    applied(outbox, SINKS + COPY, keep_history=["emails", "old"])
    assert drift(outbox, SINKS + COPY) == ""


@pytest.mark.parametrize("has_shell", [True, False])
def test_a_reload_after_the_working_directory_s_link_was_swapped(outbox, has_shell):
    use_file(outbox)
    applied(outbox, SINKS)
    for name, text in (("1", SINKS), ("2", SINKS + COPY)):
        (release := outbox.folder / "releases" / name).mkdir(parents=True)
        (release / "relay.toml").write_text(text)
    (current := outbox.folder / "current").symlink_to("releases/1")
    outbox.environment["PWD"] = str(current) if has_shell else "/"
    with replace(outbox, folder=current).relay() as relay:
        current.unlink()
        current.symlink_to("releases/2")
        relay.signal(signal.SIGHUP)
        if has_shell:
            wait_until(lambda: relay.events("config_not_applied"), timeout=60)
            assert relay.events("config_reloaded")[0]["file"].endswith("releases/2/relay.toml")
        else:
            wait_until(lambda: relay.events("config_link_swapped"), timeout=60)
            (event,) = relay.events("config_link_swapped")
            assert ("current/relay.toml" in event["remedy"], relay.events("config_reloaded")) == (True, [])
