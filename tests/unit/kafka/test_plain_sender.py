"""A send that ends with only some reports, at a moment that a real broker cannot be made to hit."""

from math import inf
from unittest.mock import Mock

from sinks.base import SinkConfig
from sinks.kafka import sink
from sinks.kafka.batch_state import BatchState
from sinks.kafka.classifier import ReportClassifier
from sinks.kafka.client import UNREPORTED, Deadline, KafkaRecord
from sinks.kafka.options import KafkaOptions, producer_options
from sinks.testing import batch, message


def test_records_that_are_still_queued_at_the_deadline_are_discarded(monkeypatch):
    """The send returns outcomes, so the engine does not close the sink. The records would arrive after their retry."""
    client = Mock(fatal=None, last_error=None, denied=False, down=False)
    client.topic.return_value = Mock(partitions=[0], error=None)
    client.deliver.return_value = [None, UNREPORTED]
    monkeypatch.setattr(sink, "KafkaClient", Mock(return_value=client))
    config = SinkConfig("orders", KafkaOptions(), client={"bootstrap.servers": "127.0.0.1:1"})
    records = [KafkaRecord("orders", b"", None, 0, [], 1)] * 2
    state = BatchState(batch([message(1), message(2)]), records, Deadline(inf, lambda: client.deliver.called))
    sink.PlainSender(ReportClassifier(producer_options(config))).send(state)
    assert [name for name, *_ in client.method_calls if name in ("deliver", "discard")] == ["deliver", "discard"]
