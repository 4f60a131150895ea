"""The SNS sink's configuration keys."""

import re
from typing import Final

from pydantic import field_validator

from sinks.base import BadClient, BadOption, SinkConfig
from sinks.shared.aws.options import AwsOptions
from sinks.template import Template

TOPIC_FORM: Final = (
    "a topic's ARN, arn:aws:sns:REGION:ACCOUNT:NAME, whose name has 1 to 256 letters, digits, hyphens and underscores, "
    "optionally ending in .fifo"
)

_ACCOUNT: Final = re.compile(r"arn:aws[a-z-]*:sns:([a-z0-9-]+):[0-9]{12}:")
_ARN: Final = re.compile(rf"{_ACCOUNT.pattern}(?=.{{1,256}}\Z)[A-Za-z0-9_-]+(?:\.fifo)?")


def is_topic(arn: str) -> bool:
    """Return whether `arn` can be the ARN of a topic."""
    return _ARN.fullmatch(arn) is not None


class SnsOptions(AwsOptions):
    """The settings of an Amazon SNS sink. See docs/sinks/sqs.md."""

    topic: Template
    """The template of the topic's ARN, which also gives the region. Only the topic's name may have placeholders."""
    allow_loss: bool = False
    """True to publish even if the topic has no confirmed subscription and no archive, and so drops the message. By
    default, the message waits in the outbox."""

    @field_validator("topic")
    @classmethod
    def _may_be_a_topic(cls, topic: Template) -> Template:
        if not (_ACCOUNT.match(topic.text) and is_topic(topic.example())):
            raise ValueError(f"{TOPIC_FORM}; placeholders only in the name")
        return topic

    def location(self) -> dict[str, str]:
        return {"region_name": self.topic.text.split(":")[3]}


def check_topic(config: SinkConfig[SnsOptions]) -> None:
    """Raise `BadClient` if the client is for another region, and `BadOption` if SNS would not keep the sink's order."""
    options = config.options
    region = options.location()["region_name"]
    if config.client.get("region_name", region) != region:
        raise BadClient({"region_name": f"the topic's region, {region}"})
    if config.ordered and not options.topic.text.endswith(".fifo"):
        raise BadOption("order", '"none", or a topic that ends in .fifo: a standard topic does not keep the order')
    if config.ordered and not options.has_group_per_key:
        raise BadOption("group", 'only {key} and {sink} with order = "key": SNS keeps the order within one group')
