"""`relay run --processes N`: several relays that start, stop and report as one."""

import json
import os
import signal
import socket
from functools import partial

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.servers.base import LOCALHOST, free_port, is_running, wait_until


def children(relay, count):
    wait_until(lambda: len(relay.events("sink_served")) == count + 1)
    return sorted({event["pid"] for event in relay.events("sink_served")} - {relay.pid})


def hold_one_claim_each(outbox, processes):
    outbox.broker.script(hang=True)
    outbox.insert(processes)
    wait_until(lambda: outbox.count(table="claims") == processes)


def test_all_deliver_reload_and_stop_as_one(outbox):
    outbox.configure(lease="60s", send_timeout="30s", batch_messages=1)
    with outbox.relay("--processes", "3") as relay:
        others = children(relay, 2)
        hold_one_claim_each(outbox, 3)
        outbox.broker.script()
        wait_until(lambda: relay.metric("relay_messages_total", outcome="delivered") == 3)
        wait_until(lambda: relay.metric("relay_delivery_latency_seconds_count") == 3)
        wait_until(lambda: relay.metric("relay_figures_timestamp_seconds") and relay.metric("relay_listener_up"))
        samples = [one for family in text_string_to_metric_families(relay.get("metrics")) for one in family.samples]
        assert len({(one.name, str(one.labels)) for one in samples}) == len(samples)
        assert [relay.metric(name) for name in ("relay_ready", "relay_listener_up", "relay_build_info")] == [1, 1, 1]
        assert (relay.healthy(), relay.ready()) == (True, True)

        relay.signal(signal.SIGHUP)
        wait_until(lambda: {event["pid"] for event in relay.events("config_reloaded")} == {relay.pid, *others})

        # As Ctrl-C and systemd do. A child gets the signal twice, and must still finish its claim.
        hold_one_claim_each(outbox, 3)
        for pid in others:
            os.kill(pid, signal.SIGINT)
        wait_until(lambda: len(relay.events("relay_draining")) == 2)
        relay.signal(signal.SIGINT)
        wait_until(lambda: len(relay.events("relay_draining")) == 3)
        outbox.broker.script()
        assert relay.exit_code() == 0
        assert [event["delivered"] for event in relay.events("relay_stopped")] == [2, 2, 2]
        assert not relay.events("claim_given_back")
        assert not any(map(is_running, others))


def test_a_second_signal_releases_the_claims_of_all(outbox):
    outbox.configure(lease="60s", send_timeout="30s", batch_messages=1)
    with outbox.relay("--processes", "2", "--grace", "60s") as relay:
        hold_one_claim_each(outbox, 2)
        wait_until(lambda: len(outbox.broker.calls()) == 2)
        relay.signal(signal.SIGTERM)
        wait_until(lambda: len(relay.events("relay_draining")) == 2)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
        assert len(relay.events("claim_given_back")) == 2


def test_drain_ends_when_all_have(outbox):
    outbox.configure()
    outbox.insert(200)
    done = outbox.run_relay("run", "--drain", RELAY_RUN_PROCESSES="2")
    assert done.returncode == 0, done.stderr
    stopped = [event for event in map(json.loads, done.stderr.splitlines()) if event["code"] == "relay_stopped"]
    assert len(stopped) == 2
    assert sum(event["delivered"] for event in stopped) == 200
    assert outbox.is_empty()


@pytest.mark.long
def test_drain_reports_an_unserved_sink_once(outbox):
    outbox.configure()
    outbox.configure({"main": {}, "new": {}}, applied=False)
    done = outbox.run_relay("run", "--drain", "--processes", "2")
    assert done.returncode == 1
    (error,) = (line for line in done.stderr.splitlines() if line.startswith("Error"))
    assert 'sink "new"' in error


@pytest.mark.long
def test_only_the_parent_runs_the_dashboard_and_the_watchdog(outbox):
    outbox.configure()
    users = {"me": {"password": "at least 12 characters"}}
    dashboard = {"with_run": True, "address": f"{LOCALHOST}:{free_port()}", "users": users}
    watchdog = {"with_run": True, "rules": [{"role": "app", "state": "idle in transaction", "limit": "5m"}]}
    outbox.environment |= {"RELAY_DASHBOARD": json.dumps(dashboard), "RELAY_WATCHDOG": json.dumps(watchdog)}
    with outbox.relay("--processes", "2") as relay:
        children(relay, 1)
        for code in ("dashboard_started", "watchdog_started"):
            wait_until(partial(relay.events, code))
            assert [event["pid"] for event in relay.events(code)] == [relay.pid]


def test_a_frozen_child_fails_livez_and_a_dead_one_stops_all(outbox):
    outbox.configure()
    outbox.environment["RELAY_HTTP_STUCK_AFTER"] = "500ms"
    with outbox.relay("--processes", "3") as relay:
        victim, other = children(relay, 2)
        os.kill(victim, signal.SIGSTOP)
        wait_until(lambda: f"process {victim}" in json.loads(relay.get("livez"))["stuck"])
        assert not relay.healthy()
        assert relay.metric("relay_stuck_threads") >= 1
        os.kill(victim, signal.SIGKILL)
        assert relay.exit_code() == 128 + signal.SIGKILL
        assert f"Error: relay process {victim} was killed by signal 9" in relay.server.tail()
        assert {event["pid"] for event in relay.events("relay_stopped")} == {relay.pid, other}


def test_children_die_with_their_parent(outbox):
    outbox.configure()
    with outbox.relay("--processes", "3") as relay:
        others = children(relay, 2)
        os.kill(others[0], signal.SIGSTOP)  # Even one that cannot notice anything.
        relay.signal(signal.SIGKILL)
        wait_until(lambda: not any(map(is_running, others)))


def test_an_error_at_the_start_is_reported_once(outbox):
    outbox.configure()
    with socket.create_server((LOCALHOST, 0)) as taken:
        done = outbox.run_relay("run", "--processes", "3", "--http", f"{LOCALHOST}:{taken.getsockname()[1]}")
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert "cannot listen" in line


@pytest.mark.one_case
@pytest.mark.parametrize("count", ["0", "65", "two"])
def test_a_wrong_number_is_refused(outbox, count):
    outbox.configure()
    by_flag = outbox.run_relay("run", "--processes", count)
    by_variable = outbox.run_relay("run", RELAY_RUN_PROCESSES=count)
    assert (by_flag.returncode, by_variable.returncode) == (2, 2)
    assert "--processes" in by_flag.stderr
    assert "run.processes" in by_variable.stderr
