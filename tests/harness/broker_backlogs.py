"""The backlog of a consumed broker, as the source, the status and the dashboard report it."""

import json
from contextlib import closing

from relay.config.consume import open_source
from relay.config.load import load, load_usable
from relay.dashboard.server import Server
from tests.harness import counted_broker
from tests.harness.consuming import Broker, Shop
from tests.harness.dashboard import PASSWORD, PATIENT, Served, words
from tests.servers.base import wait_until

WITHOUT_BROKER = {"RELAY_SINKS": "{}", "RELAY_ROUTES": "[]"}


def counted_shop(outbox, monkeypatch, **keys):
    variables = counted_broker.install(outbox.folder, monkeypatch)
    Shop(outbox, Broker("counted", {"type": "counted", "messages": 7, **keys}, None))
    outbox.environment |= variables


def check(outbox, *options, **environment):
    """The exit code of `status --check`, the broker's part of its JSON, and its problems."""
    done = outbox.run_relay("status", "--json", "--check", *options, **environment)
    return done.returncode, json.loads(done.stdout)["sinks"].get("billing", {}).get("consume"), done.stderr


def measure(shop):
    with closing(open_source(load(None, shop.outbox.environment).sinks["billing"])) as source:
        return source.measure()


def page(outbox, path):
    dashboard = {"address": "127.0.0.1:0", "timeout": PATIENT, "url": outbox.url}
    dashboard["users"] = {"vera": {"password": PASSWORD}}
    environment = outbox.environment | WITHOUT_BROKER | {"RELAY_DASHBOARD": json.dumps(dashboard)}
    with Server(load_usable(None, environment)).in_thread() as server:
        return words(Served(server).user("vera").page(path))


def soon(condition):
    wait_until(condition, timeout=60, interval=0.3)
