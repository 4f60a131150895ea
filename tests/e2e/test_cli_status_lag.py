"""`relay status` shows the lag of a sink that reads a broker, or why it cannot."""

import json
import socket
from contextlib import closing

import pytest

from relay.config.load import load_base
from relay.database.connection import Database
from relay.python_jobs import lags
from tests.harness.consuming import BROKERS, Shop, new_broker
from tests.harness.facts import Facts
from tests.servers.base import LOCALHOST, wait_until


def consume(outbox, **environment):
    done = outbox.run_relay("status", "--json", **environment)
    assert (done.returncode, done.stderr) == (0, "")
    sinks = json.loads(done.stdout)["sinks"]
    assert "consume" not in sinks["orders"]
    return sinks["billing"].get("consume")


def with_broker(shop, **keys):
    """The environment of a command whose sink `orders` has other keys."""
    return {"RELAY_SINKS": json.dumps({**shop.sinks, "orders": {**shop.sinks["orders"], **keys}})}


@pytest.mark.one_case
@pytest.mark.parametrize("broker", BROKERS)
def test_the_lag_falls_as_the_group_works(request, outbox, broker):
    shop = Shop(outbox, new_broker(request, broker))
    shop.write({}, {}, {})
    shop.send()
    expected = {"source": "orders", "group": shop.group, "lag": 3, "reason": None}
    wait_until(lambda: consume(outbox).items() >= expected.items())
    wait_until(lambda: outbox.run_relay("status").stdout == Facts(f'billing ... "{shop.group}" ... 3 messages'))
    assert shop.group not in outbox.run_relay("status", "--sink", "orders").stdout
    with outbox.relay():
        wait_until(lambda: consume(outbox)["lag"] == 0, timeout=60)
        expected["lag"] = 0
        wait_until(lambda: consume(outbox, RELAY_SINKS="{}", RELAY_ROUTES="[]").items() >= expected.items(), timeout=60)


def test_a_missing_secret_leaves_the_lag_unknown(request, outbox):
    shop = Shop(outbox, new_broker(request, "redis"))
    found = consume(outbox, **with_broker(shop, url="${NO_SUCH_URL}"))
    assert (found["lag"], "NO_SUCH_URL" in found["reason"]) == (None, True)


@pytest.mark.one_case
@pytest.mark.parametrize("broker", BROKERS)
def test_a_silent_broker_does_not_keep_the_command(request, outbox, broker):
    shop = Shop(outbox, new_broker(request, broker))
    with socket.create_server((LOCALHOST, 0)) as silent:
        address = f"{LOCALHOST}:{silent.getsockname()[1]}"
        client = shop.broker.sink.get("client", {})
        keys = {
            "redis": {"url": f"redis://{address}"},
            "kafka": {"client": {"bootstrap.servers": address}},
            "sqs": {"client": {**client, "endpoint_url": f"http://{address}"}, "queue": "orders"},
        }[broker]
        # The client would wait for longer than the test waits for the command.
        found = consume(outbox, **with_broker(shop, **keys, send_timeout="100s", lease="300s"))
    assert (found["lag"], found["reason"]) == (None, Facts(f"{lags.TIMEOUT_S:g} s"))


def test_the_reason_of_a_refusal_has_no_password(request, outbox, redis_url):
    shop = Shop(outbox, new_broker(request, "redis"))
    environment = outbox.environment | with_broker(shop, url=redis_url.replace("//", "//nobody:hush-hush@"))
    with closing(Database(outbox.url)) as database:
        lag = lags.read_lags(database, load_base(None, environment), ["billing"])["billing"]
    assert (lag.lag, "hush-hush" in lag.reason, "invalid" in lag.reason) == (None, False, True)
