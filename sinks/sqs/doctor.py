"""The checks of `relay doctor` for SQS: the queues that a sink needs, their limits and their dead-letter policies."""

import json
import shlex
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from sinks.base import SinkConfig, SinkUnavailable
from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.quantities import about_duration, about_size
from sinks.shared.aws.errors import ACCOUNT_WIDE, AwsError, Cause, Refused
from sinks.shared.aws.options import LARGEST
from sinks.sqs.client import SqsClient
from sinks.sqs.options import SqsOptions
from sinks.sqs.redrive import MIN_RECEIVES, max_receives_of

MAX_IN_FLIGHT: Final = 120_000
"""AWS's quota for the messages of a queue that consumers have received and not yet deleted."""
SHORTEST_VISIBILITY_S: Final = 5
LONGEST_RETENTION_S: Final = 14 * 86_400

_kind: Final = partial(BuiltInKind.on_page, "sqs")

MISSING: Final = _kind(
    "sqs_queue_missing",
    "problem",
    "The messages for this queue wait in the outbox until it exists.",
    "Create the queue, or correct the sink's queue, region or account.",
    when="SQS does not know the queue, or hides it from the sink's AWS identity.",
    check="Run `aws sqs list-queues` in the sink's region and account.",
)
DENIED: Final = _kind(
    "sqs_denied",
    "problem",
    "The relay cannot find the queue, so its messages wait in the outbox.",
    "Allow sqs:GetQueueUrl for the sink's identity, or give the sink the queue's URL.",
    when="SQS denies `GetQueueUrl`.",
    check="`aws sts get-caller-identity` shows which AWS identity you are using.",
)
SIZE: Final = _kind(
    "sqs_size_limit",
    "problem",
    "A message that is larger than the queue's limit becomes dead.",
    "Raise MaximumMessageSize, up to 1 MiB. Give the sink large_payloads for more. Remove a higher size_limit.",
    when="One of the first due messages, or the sink's `size_limit`, exceeds the queue's `MaximumMessageSize`. If the "
    "sink sends to several queues, the doctor reports only messages above 1 MiB.",
    check="`relay dead list` shows the messages that are already dead. Requeue them after the fix.",
)
IN_FLIGHT: Final = _kind(
    "sqs_in_flight",
    "problem",
    "At this quota, consumers receive no more messages.",
    "Let consumers delete the messages that they have processed, or ask AWS for a higher quota.",
    when="A message is in flight when a consumer has received it but not yet deleted it. AWS allows 120,000 such "
    "messages in a queue, and this queue has over 90% of that.",
    check="Watch `ApproximateNumberOfMessagesNotVisible`. Also look at `VisibilityTimeout`, because a long timeout "
    "keeps the messages of crashed consumers in flight.",
)
RETENTION: Final = _kind(
    "sqs_retention",
    "advice",
    "The backlog arrives at once. If consumers need longer for it than the retention, SQS deletes messages.",
    "Raise MessageRetentionPeriod, or give the sink a window.",
    when="A message that is next in line was written more than half of the queue's `MessageRetentionPeriod` ago. Its "
    "time in the outbox does not count towards the retention.",
    check="Compare the retention in the finding with the time that your consumers need for the backlog in `relay "
    "status`.",
)
VISIBILITY: Final = _kind(
    "sqs_visibility",
    "problem",
    "If a consumer needs longer for a message, SQS gives it to another consumer too.",
    "Set VisibilityTimeout above the longest time that a consumer needs.",
    when="The queue's `VisibilityTimeout` is below 5 seconds.",
    check="Find out whether your consumers set their own timeout on each receive. If they do, you can ignore this "
    "finding.",
)
NO_DEAD_LETTERS: Final = _kind(
    "sqs_no_dead_letter_queue",
    "advice",
    "A message on which consumers fail returns until SQS deletes it. In a FIFO queue it blocks its group.",
    "Create a dead-letter queue, and name its ARN in the queue's RedrivePolicy. A FIFO queue needs a FIFO one.",
    when="The queue has no `RedrivePolicy`. The relay's own dead messages cover only failed sends.",
)
DEAD_LETTERS: Final = _kind(
    "sqs_dead_letter_policy",
    "problem",
    "Failed messages are not kept, or one lost receive is enough to give a message up.",
    "Create the dead-letter queue, with a longer retention than the source queue has. Allow several receives.",
    when="The `RedrivePolicy` names a queue that does not exist, or its `maxReceiveCount` is 1. If a local sink "
    "consumes the queue, 2 is too few as well: a job that kills its relay would take its neighbours with it.",
)


def examine_queue(client: SqsClient, config: SinkConfig[SqsOptions], name: str, backlog: Backlog) -> Iterator[Finding]:
    """Yield the findings about the queue with this name, URL or ARN. Raises `SinkUnavailable` if SQS does not respond,
    or refuses the account."""
    try:
        yield from _QueueChecks(client, config, name).examine(backlog)
    except AwsError as error:
        raise SinkUnavailable(str(error), unknown=False) from error


class _QueueChecks:
    def __init__(self, client: SqsClient, config: SinkConfig[SqsOptions], name: str) -> None:
        self._client = client
        self._config = config
        self._destination = name
        self._name = name.rpartition("/")[2].rpartition(":")[2]
        self._url = ""

    def examine(self, backlog: Backlog) -> Iterator[Finding]:
        try:
            self._url = self._client.url_of(self._destination)
            attributes = self._client.attributes(self._url)
        except Refused as error:
            yield self._refusal_finding(error)
            return
        yield from self._check_limits(attributes, backlog)
        yield from self._check_consumers(attributes)
        yield from self._check_dead_letters(attributes, is_consumed=self._destination in backlog.consumed)

    def _refusal_finding(self, error: Refused) -> Finding:
        if error.cause is Cause.MISSING:
            summary = f'queue "{self._name}" does not exist in region {self._client.boto.meta.region_name}'
            return MISSING.found(summary, self._create_command(self._name))
        if error.cause in ACCOUNT_WIDE:
            raise error
        if self._url:
            return NOT_CHECKED.found(f'the settings of queue "{self._name}" need sqs:GetQueueAttributes ({error})')
        return DENIED.found(f'queue "{self._name}": {error}', "aws sts get-caller-identity")

    def _check_limits(self, attributes: Mapping[str, str], backlog: Backlog) -> Iterator[Finding]:
        limit = int(attributes.get("MaximumMessageSize", LARGEST))
        # With several queues, the largest message may be for another one.
        largest_size = backlog.largest if len(backlog.destinations) == 1 or backlog.largest > LARGEST else 0
        for size, label in (
            (largest_size, "a message that waits has"),
            (self._config.options.size_limit, "size_limit is"),
        ):
            if size and size > limit:
                summary = f'queue "{self._name}" takes {about_size(limit)}; {label} {about_size(size)}'
                guide = "relay docs guides/large-payloads.md"
                yield SIZE.found(summary, guide if size > LARGEST else self._set_command(MaximumMessageSize=LARGEST))
        retention_s = int(attributes.get("MessageRetentionPeriod", LONGEST_RETENTION_S))
        if backlog.age > retention_s / 2:
            summary = f'queue "{self._name}" keeps messages for {about_duration(retention_s)}'
            command = self._set_command(MessageRetentionPeriod=LONGEST_RETENTION_S)
            yield RETENTION.found(f"{summary}; a message waits for {about_duration(backlog.age)}", command)

    def _check_consumers(self, attributes: Mapping[str, str]) -> Iterator[Finding]:
        in_flight = int(attributes.get("ApproximateNumberOfMessagesNotVisible", 0))
        if in_flight > 0.9 * MAX_IN_FLIGHT:
            summary = f'queue "{self._name}" has {in_flight:,} messages in flight; AWS allows {MAX_IN_FLIGHT:,}'
            command = self._aws_command("get-queue-attributes", "--queue-url", self._url, "--attribute-names", "All")
            yield IN_FLIGHT.found(summary, command)
        visibility = int(attributes.get("VisibilityTimeout", SHORTEST_VISIBILITY_S))
        if visibility < SHORTEST_VISIBILITY_S:
            summary = f'queue "{self._name}" hides a received message for {visibility} s'
            yield VISIBILITY.found(summary, self._set_command(VisibilityTimeout=30))

    def _check_dead_letters(self, attributes: Mapping[str, str], *, is_consumed: bool) -> Iterator[Finding]:
        arn = json.loads(attributes.get("RedrivePolicy") or "{}").get("deadLetterTargetArn")
        command = self._set_command(
            RedrivePolicy=json.dumps({"deadLetterTargetArn": arn or "ARN", "maxReceiveCount": 5})
        )
        if (max_receives := max_receives_of(attributes)) is None:
            yield NO_DEAD_LETTERS.found(f'queue "{self._name}" has no dead-letter queue', command)
            return
        if max_receives < 2:
            yield DEAD_LETTERS.found(f'queue "{self._name}" gives a message up after one receive', command)
        elif is_consumed and max_receives < MIN_RECEIVES:
            summary = f'queue "{self._name}" gives a message up after {max_receives} receives'
            yield DEAD_LETTERS.found(f"{summary}; a local sink needs {MIN_RECEIVES}", command)
        target = arn.rpartition(":")[2]
        try:
            # A dead-letter queue must be in the same account as its source queue, so their URLs differ only in the
            # name.
            self._client.attributes(f"{self._url.rpartition('/')[0]}/{target}")
        except Refused as error:
            summary = f'the dead-letter queue "{target}" of queue "{self._name}"'
            if error.cause is Cause.MISSING:
                yield DEAD_LETTERS.found(f"{summary} does not exist", self._create_command(target))
            else:
                yield NOT_CHECKED.found(f"{summary}: that needs sqs:GetQueueAttributes on it ({error})")

    def _create_command(self, name: str) -> str:
        fifo = ["--attributes", "FifoQueue=true"] if name.endswith(".fifo") else []
        return self._aws_command("create-queue", f"--queue-name={name}", *fifo)

    def _set_command(self, **attributes: str | int) -> str:
        values = json.dumps({name: str(value) for name, value in attributes.items()})
        return self._aws_command("set-queue-attributes", "--queue-url", self._url, "--attributes", values)

    def _aws_command(self, *arguments: str) -> str:
        return shlex.join(["aws", "sqs", *arguments, "--region", self._client.boto.meta.region_name])
