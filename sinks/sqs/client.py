"""The calls of SQS's API that the sink and its checks make."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from sinks.shared.aws.client import AwsClient
from sinks.shared.aws.errors import NotSent
from sinks.shared.aws.options import LARGEST
from sinks.sqs.options import names_of, region_mismatch

_COUNTS = (
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesDelayed",
    "ApproximateNumberOfMessagesNotVisible",
    "DelaySeconds",
)
"""The queue attributes behind the fields of `QueueCounts`."""


class QueueCounts(NamedTuple):
    """The messages of a queue by state, and the seconds for which the queue delays every new one."""

    visible: int
    delayed: int
    in_flight: int
    delay_s: int


class SqsClient(AwsClient):
    """One SQS sink's boto3 clients."""

    service = "sqs"

    def counts(self, name: str) -> QueueCounts:
        """Return the approximate numbers of a queue's messages. Raises `AwsError`."""
        url = self.destination(name).address
        attributes = self._query(self.boto.get_queue_attributes, QueueUrl=url, AttributeNames=_COUNTS)["Attributes"]
        # Some emulators report only the first attribute.
        return QueueCounts(int(attributes[_COUNTS[0]]), *(int(attributes.get(name, 0)) for name in _COUNTS[1:]))

    def depth(self, name: str) -> int:
        """Return the approximate number of a queue's messages that wait for a consumer. Raises `AwsError`."""
        return self.counts(name).visible

    def url_of(self, name: str) -> str:
        """Return the URL of the queue with this name, ARN or URL. Raises `AwsError`."""
        if expected := region_mismatch(name, self.boto.meta.region_name):
            raise NotSent(f"expected {expected}")
        return name if "://" in name else str(self._query(self.boto.get_queue_url, **names_of(name))["QueueUrl"])

    def attributes(self, url: str) -> dict[str, str]:
        """Return all attributes of a queue. Raises `AwsError`."""
        return dict(self._query(self.boto.get_queue_attributes, QueueUrl=url, AttributeNames=["All"])["Attributes"])

    def _address_of(self, name: str) -> str:
        return self.url_of(name)

    def _read_limit(self, address: str) -> int:
        response = self._query(self.boto.get_queue_attributes, QueueUrl=address, AttributeNames=["MaximumMessageSize"])
        return int(response.get("Attributes", {}).get("MaximumMessageSize", LARGEST))

    def _call(self, address: str, entries: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
        response: Mapping[str, Any] = self._sender.send_message_batch(QueueUrl=address, Entries=entries)
        return response
