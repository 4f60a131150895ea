"""One full RabbitMQ queue beside a healthy one on the same exchange, which gets a copy of each refused message."""

import pytest

from relay.claims.outages.circuit import PROBE_MESSAGES
from tests.servers.base import wait_until

MESSAGES = 300
ROUNDS = 15


@pytest.mark.long
@pytest.mark.parametrize("routing_key", ["made", "{kind}"])
def test_the_healthy_queue_gets_a_few_copies_for_each_probe(rabbitmq, running, write, routing_key):
    healthy, full = rabbitmq.new_queue(), rabbitmq.new_queue(max_length=1, overflow="reject-publish")
    for queue in (healthy, full):
        rabbitmq.bind(queue, healthy, "made")
    copies, consumed = [], []

    def consume(queue, taken):
        taken += (more := rabbitmq.take(queue))
        return more

    with running(type="rabbitmq", url=rabbitmq.url(), exchange=healthy, routing_key=routing_key) as relays:
        write(*["made"] * MESSAGES)
        wait_until(lambda: "_unavailable" in relays.log(), timeout=90)
        consume(healthy, copies)
        first = len(copies)
        # The slowest consumer for which every probe succeeds in part.
        for _ in range(ROUNDS):
            consume(full, consumed)
            wait_until(lambda: consume(healthy, copies), timeout=60)
    print(f"{len(copies)} copies, {first} of them at first; {len(consumed)} consumed")
    assert first <= MESSAGES + 4 * PROBE_MESSAGES
    assert len(copies) - first < ROUNDS * PROBE_MESSAGES
