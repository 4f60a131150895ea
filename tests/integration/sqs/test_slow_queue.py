"""One queue of a sink answers slowly."""

import json

from tests.servers.base import wait_until
from tests.servers.sqs_answers import Slow


def test_a_slow_queue_does_not_cut_the_sink_to_single_messages(outbox, sqs_stub):
    sqs_stub.on_send = lambda call: Slow(2.5) if call.queue == "slow" else None
    sink = {"type": "sqs", "queue": "{header.queue}", "client": sqs_stub.client, "workers": 1}
    outbox.configure({"main": sink}, send_timeout="10s", batch_messages=500)
    outbox.insert(headers=json.dumps({"queue": "slow"}))
    with outbox.relay():
        wait_until(sqs_stub.sends)
        outbox.sql(
            "insert into relay.outbox (kind, payload, headers)"
            " select 'made', '1', jsonb_build_object('queue', (array['slow', 'a', 'b'])[1 + n % 3])"
            " from generate_series(1, 30) n"
        )
        outbox.wait_until_empty()
    assert sorted(len(call.entries) for call in sqs_stub.sends()) == [1, 10, 10, 10]
