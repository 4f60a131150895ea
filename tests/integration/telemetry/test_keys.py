"""No erasure reaches a monitoring system, so keys must not get there."""

import json

import pytest

from tests.servers.base import wait_until

SECONDS = "relay_destination_unavailable_seconds"


@pytest.mark.one_case
@pytest.mark.parametrize("reporter", ["serves the sink", "serves another sink"])
def test_a_key_in_a_destination_s_name_is_in_no_metric_health_check_or_log(outbox, redis_url, redis_client, reporter):
    streams = {"main": "user-{key}", "kinds": "all-{kind}", "idle": "idle"}
    outbox.configure({name: {"stream": one} for name, one in streams.items()}, type="redis-stream", url=redis_url)
    redis_client.mset(dict.fromkeys(["user-hunter1", "user-hunter2", "all-made"], "no stream"))
    for key in ("hunter1", "hunter2"):
        outbox.insert(10, key=key, sink="main,kinds")

    def check(relay):
        wait_until(lambda: relay.metric(SECONDS, sink="main", destination="(named by key)") > 0, timeout=90)
        wait_until(lambda: relay.metric(SECONDS, sink="kinds", destination="all-made") > 0, timeout=90)
        assert "hunter" not in relay.get("metrics") + relay.get("readyz") + relay.server.tail(1000)

    with outbox.relay() as relay:
        wait_until(lambda: json.loads(relay.get("readyz"))["sinks"]["main"]["state"] == "unavailable")
        wait_until(lambda: relay.metric("relay_destination_waiting_messages", sink="main") > 10, timeout=90)
        check(relay)
    if reporter == "serves another sink":
        with outbox.relay("--sink", "idle") as relay:
            check(relay)
    assert "user-hunter1" in outbox.run_relay("status").stdout
