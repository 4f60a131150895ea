"""The sink for Amazon SNS topics, standard or FIFO.

Delivery is at least once. A FIFO topic drops a duplicate that arrives within five minutes. The sending is in
`sinks.shared.aws`.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from sinks.base import Message, SinkConfig, Unsendable
from sinks.contract.sources import ForHandlers
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding
from sinks.shared.aws.entries import EntryMaker
from sinks.shared.aws.sink import AwsSink, deduplication_of
from sinks.sns.client import SnsClient
from sinks.sns.doctor import examine_topic
from sinks.sns.options import TOPIC_FORM, SnsOptions, check_topic, is_topic
from sinks.template import TemplateError
from sinks.wire import destination_of


class TopicEntryMaker(EntryMaker):
    """Encodes messages as `PublishBatch` entries, by one sink's options."""

    body_field = "Message"
    has_arrays = True

    def __init__(self, config: SinkConfig[SnsOptions]) -> None:
        super().__init__(config)
        self._topic = config.options.topic

    def destination_of(self, message: Message) -> str:
        try:
            topic = destination_of(message, self._topic.render(message, self._config.name))
        except TemplateError as error:
            raise Unsendable(f"topic: {error}") from None
        if not is_topic(topic):
            raise Unsendable(f"topic: {self._topic.refusal(topic, TOPIC_FORM)}")
        return topic


class SnsSink(AwsSink[SnsOptions, SnsClient], Examined, ForHandlers):
    """The sink of `type = "sns"`."""

    Options = SnsOptions
    inline_bytes = 250_000
    sends_keys = False

    def __init__(self, config: SinkConfig[SnsOptions]) -> None:
        check_topic(config)
        super().__init__(config, TopicEntryMaker(config), SnsClient)

    @classmethod
    def deduplication_s(cls, options: SnsOptions) -> float | None:
        return deduplication_of(options.topic)

    @classmethod
    def orders_by_default(cls, options: SnsOptions, client: Mapping[str, Any]) -> bool | None:
        if not hasattr(options, "topic"):
            return None
        return options.topic.text.endswith(".fifo") and options.has_group_per_key

    def fingerprint(self) -> str:
        return f"sns {self._endpoint} topic {self.config.options.topic}"

    @property
    def sole_destination(self) -> str | None:
        return self.config.options.topic.constant

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        if not backlog.destinations:
            yield NOT_CHECKED.found("topics: their names depend on the messages, and no message is waiting")
        for arn in backlog.destinations:
            yield from examine_topic(self._open(), self.config.options, arn, backlog)
