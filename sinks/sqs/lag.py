"""Measures the backlog of an SQS queue. Only CloudWatch knows its age, so the relay estimates that from the times at
which the received messages were sent.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sinks.base import SinkUnavailable
from sinks.contract.sources import Measurement, Observer
from sinks.shared.aws.errors import AwsError
from sinks.sqs.client import SqsClient

SENT_AT: Final = "SentTimestamp"
"""The attribute with the time at which a message was sent. SQS returns it only if a receive asks for it."""


def measure(client: SqsClient, queue: str) -> Measurement:
    try:
        attributes = client.attributes(client.destination(queue).address)
    except AwsError as error:
        raise SinkUnavailable(str(error), unknown=False) from error
    # Some emulators have only the first attribute.
    messages = int(attributes["ApproximateNumberOfMessages"]) + int(
        attributes.get("ApproximateNumberOfMessagesNotVisible", 0)
    )
    retention_s = float(attributes.get("MessageRetentionPeriod", 0)) or None
    return Measurement(messages, None if messages else 0.0, retention_seconds=retention_s)


def note_received(messages: Sequence[Mapping[str, Any]], observer: Observer) -> None:
    """Tell the observer when the oldest message of a response was sent."""
    if sent_ms := [int(timestamp) for message in messages if (timestamp := message.get("Attributes", {}).get(SENT_AT))]:
        observer.note_received(min(sent_ms) / 1000)
