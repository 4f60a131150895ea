"""A broker that answers slowly, but within `send_timeout`, slows delivery down and does not stop it."""

from contextlib import ExitStack

import pytest

from tests.harness.consuming import new_broker, new_proxy
from tests.servers.base import LOCALHOST
from tests.servers.fast_receiver import run_fast_receiver
from tests.servers.proxy import FaultProxy
from tests.servers.redis import run_redis_sentinel

pytestmark = pytest.mark.timeout(400)
WRITE = "insert into relay.outbox (kind, key, payload) select 'made', n, '{}' from generate_series(1, 20) n"


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def deliver(outbox, sink, proxies, round_trip_s):
    """Slow down the link of a running relay, and then start a new relay on the slow link."""
    outbox.configure({"main": sink}, order="key", send_timeout="30s", lease="60s")
    try:
        for round_trips in ((0.0, round_trip_s), (round_trip_s,)):
            with outbox.relay(timeout=120):
                for seconds in round_trips:
                    for proxy in proxies:
                        proxy.round_trip_s = seconds
                    outbox.sql(WRITE)
                    outbox.wait_until_empty(120)
    finally:
        for proxy in proxies:
            proxy.round_trip_s = 0.0
    assert outbox.count(table="dead") == 0


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("name", "round_trip_s", "settings"),
    [
        ("kafka", 0.6, {}),
        ("kafka", 2.5, {}),
        ("kafka", 0.6, {"exactly_once": True}),
        ("redis", 2.5, {}),
        ("sqs", 2.5, {}),
    ],
)
def test_kafka_redis_and_sqs(request, outbox, name, round_trip_s, settings):
    broker = new_broker(request, name, ordered=True)
    proxy, through_proxy = new_proxy(request, broker)
    deliver(outbox, broker.sink | through_proxy | settings, [proxy], round_trip_s)


@pytest.mark.long
def test_sentinels(outbox, stack):
    group = stack.enter_context(run_redis_sentinel())
    url, proxies = group.url, [stack.enter_context(FaultProxy(LOCALHOST, one.port)) for one in group.sentinels]
    for proxy in proxies:
        url = url.replace(f":{proxy.upstream[1]}", f":{proxy.port}")
    deliver(outbox, {"type": "redis-stream", "url": url}, proxies, 1.2)


@pytest.mark.long
def test_rabbitmq_with_three_addresses(outbox, stack, rabbitmq):
    proxies = [stack.enter_context(FaultProxy.before(rabbitmq.url())) for _ in range(3)]
    addresses = [f"{LOCALHOST}:{proxy.port}" for proxy in proxies]
    url = proxies[0].url(rabbitmq.url()).replace(addresses[0], ",".join(addresses))
    deliver(outbox, {"type": "rabbitmq", "url": url, "routing_key": rabbitmq.new_queue()}, proxies, 2.0)


@pytest.mark.long
def test_nats(outbox, stack, nats):
    proxy = stack.enter_context(FaultProxy.before(nats.url()))
    deliver(outbox, {"type": "nats", "url": proxy.url(nats.url()), "subject": f"{nats.new_stream()}.a"}, [proxy], 2.5)


@pytest.mark.long
def test_http(outbox, stack):
    url = stack.enter_context(run_fast_receiver()).url
    proxy = stack.enter_context(FaultProxy.before(url))
    deliver(outbox, {"type": "http", "url": f"{proxy.url(url)}/hook"}, [proxy], 2.5)
