"""The trace context of a message that has more headers than SQS has attributes."""

import json

from sinks.shared.aws import entries
from sinks.testing import message
from tests.harness.sqs_sinks import opened, send

TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
HEADERS = {**dict.fromkeys("abcdefg", "x"), "traceparent": TRACEPARENT}


def test_a_packed_traceparent_is_logged_once_and_the_remedy_unpacks_it(sqs_stub, caplog):
    def attributes(**options):
        with opened(sqs_stub.client, **options) as sink:
            send(sink, [message(number, headers=HEADERS) for number in (1, 2)])
        sent = sqs_stub.sends()[-1].entries[0]["MessageAttributes"]
        return {name: attribute["StringValue"] for name, attribute in sent.items()}

    entries._warn_of_packed_trace.cache_clear()
    assert attributes(attributes=["traceparent", "tracestate"])["traceparent"] == TRACEPARENT
    assert "traceparent" not in caplog.text
    assert json.loads(attributes()["headers"]) == {"g": "x", "traceparent": TRACEPARENT}
    assert caplog.text.count("traceparent") == 1
