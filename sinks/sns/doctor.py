"""The checks of `relay doctor` for SNS: the topics that a sink needs, their size limits and their subscriptions."""

import shlex
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from sinks.base import SinkUnavailable
from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.quantities import about_size
from sinks.shared.aws.errors import ACCOUNT_WIDE, AwsError, Cause, Refused
from sinks.shared.aws.options import LARGEST
from sinks.sns.client import DEFAULT_LIMIT, SnsClient, size_limit
from sinks.sns.options import SnsOptions
from sinks.sns.subscriptions import has_archive

_kind: Final = partial(BuiltInKind.on_page, "sns")

MISSING: Final = _kind(
    "sns_topic_missing",
    "problem",
    "The messages for this topic wait in the outbox until it exists.",
    "Create the topic, or correct the sink's topic.",
    when="A topic does not exist.",
    check="Compare the ARN in the sink's `topic` with the output of `aws sns list-topics`.",
)
SIZE: Final = _kind(
    "sns_size_limit",
    "problem",
    "A message that is larger than the topic's limit becomes dead.",
    "Give the sink large_payloads, or raise MaximumMessageSize if the topic allows that. Remove a higher size_limit.",
    when="One of the first due messages, or the sink's `size_limit`, exceeds the topic's `MaximumMessageSize`. If the "
    "sink sends to several topics, the doctor reports only messages above 1 MiB.",
    check="A topic's limit can be up to 1 MiB. SNS allows more than 256 KiB only if the topic has at most 100 "
    "subscriptions, and all of them are SQS, Firehose or Lambda.",
)
NO_SUBSCRIPTION: Final = _kind(
    "sns_no_subscription",
    "problem",
    "SNS would drop the messages, so the relay keeps them in the outbox.",
    "Subscribe a queue. If the messages need no subscriber, give the sink allow_loss = true.",
    when="A topic has no confirmed subscription and no archive.",
    check="Run `aws sns list-subscriptions-by-topic --topic-arn ARN`. A subscription that is still pending does not "
    "count.",
)


def examine_topic(client: SnsClient, options: SnsOptions, arn: str, backlog: Backlog) -> Iterator[Finding]:
    """Yield the findings about one topic. Raises `SinkUnavailable` if SNS does not respond, or refuses the account."""
    _, _, _, region, _, name = arn.split(":")

    def aws(*arguments: str) -> str:
        return shlex.join(["aws", "sns", *arguments, "--region", region])

    permission_hint = 'the settings of topic "%s" need sns:GetTopicAttributes (%s)'
    try:
        attributes = client.attributes(arn)
        limit = size_limit(attributes)
        # With several topics, the largest message may be for another one.
        largest_size = backlog.largest if len(backlog.destinations) == 1 or backlog.largest > LARGEST else 0
        for size, label in ((largest_size, "a message that waits has"), (options.size_limit, "size_limit is")):
            if size and size > limit:
                summary = f'topic "{name}" takes {about_size(limit)}; {label} {about_size(size)}'
                needed_limit = DEFAULT_LIMIT if size <= DEFAULT_LIMIT else LARGEST
                if size > LARGEST or (size > DEFAULT_LIMIT and not _can_raise_limit(client, arn, attributes)):
                    yield SIZE.found(summary, "relay docs guides/large-payloads.md")
                else:
                    size_arguments = ("--attribute-name", "MaximumMessageSize", "--attribute-value", str(needed_limit))
                    yield SIZE.found(summary, aws("set-topic-attributes", "--topic-arn", arn, *size_arguments))
        permission_hint = 'the subscriptions of topic "%s" need sns:ListSubscriptionsByTopic (%s)'
        if not (options.allow_loss or client.may_have_subscriber(arn) or has_archive(attributes)):
            command = aws("subscribe", "--topic-arn", arn, "--protocol", "sqs", "--notification-endpoint", "QUEUE_ARN")
            yield NO_SUBSCRIPTION.found(f'topic "{name}" has no confirmed subscription', command)
    except AwsError as error:
        if not isinstance(error, Refused) or error.cause in ACCOUNT_WIDE:
            raise SinkUnavailable(str(error), unknown=False) from error
        if error.cause is Cause.TOPIC_MISSING:
            fifo = ["--attributes", "FifoTopic=true"] if name.endswith(".fifo") else []
            yield MISSING.found(f'topic "{name}" does not exist', aws("create-topic", f"--name={name}", *fifo))
        else:
            yield NOT_CHECKED.found(permission_hint % (name, error))


def _can_raise_limit(client: SnsClient, arn: str, attributes: Mapping[str, str]) -> bool:
    """Return whether SNS is known to allow this topic a limit above the default. The rule is that of
    `SetTopicAttributes` in botocore's service model."""
    try:
        protocols = {subscription["Protocol"] for subscription in client.subscriptions(arn)}
    except Refused:
        return False
    count = sum(int(attributes.get(name) or 0) for name in ("SubscriptionsConfirmed", "SubscriptionsPending"))
    return count <= 100 and protocols <= {"sqs", "firehose", "lambda"}
