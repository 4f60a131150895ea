"""The SQS sink's configuration keys, and the botocore options that follow from them and from the queue's URL or ARN."""

import os
import re
import string
from functools import lru_cache
from typing import Annotated, Any, Final, Literal
from urllib.parse import urlsplit

from pydantic import BeforeValidator, ValidationInfo, field_validator, model_validator

from sinks.base import BadOption, SinkConfig
from sinks.shared.aws.options import AwsOptions, partition_of, region_of
from sinks.shared.envelopes.celery_client import ContentTypes
from sinks.shared.envelopes.cloudevents import check_structured
from sinks.shared.envelopes.kombu import CHOSEN_BY_TASK
from sinks.shared.names import NAMING_KEYS, NamingOptions
from sinks.template import Template

QUEUE_FORMS: Final = (
    "a queue's name (1 to 80 letters, digits, hyphens and underscores, optionally ending in .fifo), its URL, or its ARN"
)

_NAME = re.compile(r"(?=.{1,80}\Z)[A-Za-z0-9_-]+(?:\.fifo)?")
_ARN = re.compile(rf"arn:aws[a-z-]*:sqs:[a-z0-9-]+:(\d{{12}}):({_NAME.pattern})")
_ARN_PREFIX = re.compile(r"arn:aws[a-z-]*:sqs:([a-z0-9-]+):")
_URL = re.compile(r"https?://[^\s/]+/\S+")
_KOMBUS_SPELLING = str.maketrans(dict.fromkeys(string.punctuation, "_") | {".": "-", "-": "-"})

_MAY_BE_FIFO = re.compile(r"(?:\.fifo|\{header\.[^{}]+\})\Z")
"""The end of a template that can name FIFO queues. With a header, each message's writer chooses the type of queue."""
_URL_PLACEHOLDER = re.compile(r"^\{header\.[^{}]+\}(?=/)")
"""A placeholder that stands for the beginning of a URL."""
_ACCOUNT_PLACEHOLDER = re.compile(r"^(arn:(?:(?:[^:{}]|\{[^{}]*\})*:){3})\{(?:key|header\.[^{}:]+)\}")
"""A placeholder that stands for the account in an ARN. Group 1 is the text before it."""

_ENDPOINT = re.compile(r"(https?://([^/{}\s:]+)(?::\d+)?)(?=/)")
_REGION = r"([a-z]{2,}(?:-[a-z]+)+-\d+)"
_AMAZON = r"amazonaws\.(?:com(?:\.cn)?|eu)"
_USUAL_HOSTS = [
    re.compile(rf"sqs\.{_REGION}\.(?:{_AMAZON}|c2s\.ic\.gov|sc2s\.sgov\.gov)"),
    re.compile(rf"{_REGION}\.queue\.{_AMAZON}"),
]
"""Patterns of the host names that botocore chooses for a region, and of their old forms. Group 1 is the region."""
_OTHER_HOSTS = [
    re.compile(rf"vpce-[a-z0-9-]+\.sqs\.{_REGION}\.vpce\.{_AMAZON}"),
    re.compile(rf"sqs-fips\.{_REGION}\.(?:{_AMAZON}|api\.aws)"),
    re.compile(rf"sqs\.{_REGION}\.api\.(?:aws|amazonwebservices\.(?:com\.cn|eu))"),
]
"""Patterns of VPC, FIPS and dual-stack host names. Group 1 is the region. A queue URL with such a host also sets the
client's endpoint.
"""


class SqsOptions(NamingOptions, AwsOptions):
    """The settings of an Amazon SQS sink. See docs/sinks/sqs.md."""

    envelope: Annotated[Literal["raw", "cloudevents-structured", "celery"], BeforeValidator(check_structured)] = "raw"  # type: ignore[assignment]
    queue: Template
    """The template of the queue's name, URL or ARN.

    A URL or an ARN also gives the default region. A URL gives the endpoint too, unless its host is AWS's usual one for
    the region. That includes VPC, FIPS and dual-stack URLs. With the Celery envelope, the setting is optional, and its
    default is `"{header.queue:celery}"`.
    """
    region: str | None = None
    """The AWS region of all the sink's queues. Default: `client.region_name`, else that of the queue's URL or ARN, else
    `AWS_DEFAULT_REGION`, else the AWS profile's region, else `AWS_REGION`.
    """
    schedule: Literal["relay", "sqs"] = "relay"
    """The place where a scheduled message waits.

    By default, it waits in the outbox. With `"sqs"`, a message that is due within 15 minutes of its insert goes to a
    standard queue at once, which delays it (`DelaySeconds`).
    """
    prefix: str = ""
    """For Celery: its transport option `queue_name_prefix`. A task of `relay.celery` brings its own."""
    json_types: tuple[str, ...] = ()
    """For Celery: further `__type__` values that its workers have registered."""
    content_types: ContentTypes = ()
    """For Celery: the content types that a task may use, besides `application/json`."""

    @model_validator(mode="before")
    @classmethod
    def _tasks_choose_their_queue(cls, settings: Any) -> Any:
        is_celery = isinstance(settings, dict) and settings.get("envelope") == "celery"
        return {"queue": CHOSEN_BY_TASK.text, **settings} if is_celery else settings

    @field_validator("prefix", "json_types", "content_types", *NAMING_KEYS)
    @classmethod
    def _only_for_celery(cls, value: object, info: ValidationInfo) -> object:
        is_set = value != cls.model_fields[str(info.field_name)].default
        if is_set and info.data.get("envelope", "celery") != "celery":
            raise ValueError(f'no {info.field_name} without envelope = "celery"')
        return value

    @field_validator("schedule", "attributes", "attribute_types")
    @classmethod
    def _not_for_celery(cls, value: object, info: ValidationInfo) -> object:
        if info.data.get("envelope") == "celery" and value != cls.model_fields[str(info.field_name)].default:
            raise ValueError(f'no {info.field_name} with envelope = "celery"')
        return value

    @field_validator("queue")
    @classmethod
    def _may_be_a_queue(cls, queue: Template) -> Template:
        if queue.constant is not None and not is_queue(queue.constant):
            raise ValueError(QUEUE_FORMS)
        return queue

    def location(self) -> dict[str, str]:
        return location_options(self.queue.text)

    def chosen_region(self) -> str | None:
        return self.region


@lru_cache(maxsize=1024)
def is_queue(queue: str) -> bool:
    """Return whether `queue` can be the name, the URL or the ARN of a queue."""
    return any(pattern.fullmatch(queue) for pattern in (_NAME, _URL, _ARN))


def is_address(queue: str) -> bool:
    """Return whether `queue` is a URL or an ARN."""
    return bool(_URL.fullmatch(queue) or _ARN.fullmatch(queue))


def queue_for_celery(queue: str, prefix: str) -> str:
    """Return the name that a queue of Celery has in SQS. A URL or an ARN stays as it is."""
    if is_address(queue):
        return queue
    stem = queue.removesuffix(".fifo")
    suffix = queue.removeprefix(stem)
    return (prefix + stem).translate(_KOMBUS_SPELLING) + suffix


def check_queue(config: SinkConfig[SqsOptions]) -> None:
    """Raise `BadOption` if the fixed parts or the defaults of the `queue` template fit no name, URL or ARN, or if
    its fixed parts name a queue outside the sink's region, or if SQS would not keep the sink's order.
    """
    text = _ACCOUNT_PLACEHOLDER.sub(r"\g<1>000000000000", _URL_PLACEHOLDER.sub("https://x", config.options.queue.text))
    Template(text).check("queue", config.name, is_queue, QUEUE_FORMS)
    if expected := region_mismatch(config.options.queue.text, region_of(config)):
        raise BadOption("queue", expected)
    if config.ordered and not _MAY_BE_FIFO.search(config.options.queue.text):
        expected = '"none", or a queue that ends in .fifo or {header.NAME}: a standard queue does not keep the order'
        raise BadOption("order", expected)


@lru_cache(maxsize=4096)
def region_mismatch(queue: str, region: str | None) -> str | None:
    """Return the "expected" text of an error if a client for `region` cannot reach this URL or ARN; else None.

    A request names only the queue's account and name, so SQS would take the queue of that name in the client's region.
    """
    queue_region = _location_of(queue)[0]
    # An emulator's ARNs may have any word as their region.
    if region is None or queue_region is None or not re.fullmatch(_REGION, queue_region):
        return None
    region = region.removeprefix("fips-").removesuffix("-fips")
    if queue_region != region:
        return f"a queue in the sink's region, {region}, and not in {queue_region}: each region needs a sink of its own"
    if queue.startswith("arn:"):
        partition = partition_of(region)
        if partition not in (None, queue.split(":")[1]):
            return f"an ARN that begins with arn:{partition}:, as all in {region} do"
    return None


def names_of(queue: str) -> dict[str, str]:
    """Return the parameters of `GetQueueUrl` for a queue that is given by its name or its ARN."""
    arn = _ARN.fullmatch(queue)
    return {"QueueName": queue} if arn is None else {"QueueOwnerAWSAccountId": arn[1], "QueueName": arn[2]}


def account_and_name(queue: str) -> tuple[str | None, str]:
    """Return the account and the name of a queue. The account is None if only the name is given."""
    *leading_parts, name = re.split("[:/]", queue.rstrip("/"))
    return (leading_parts[-1] if leading_parts else None), name


def emulator_of(endpoint: str | None) -> str | None:
    """Return the host and port of an endpoint, or None if it is one of AWS's, which all lead to the same queues."""
    if endpoint is None or _location_of(f"{endpoint}/")[0] is not None:
        return None
    return urlsplit(endpoint).netloc.rpartition("@")[2].lower()


def location_options(queue: str) -> dict[str, str]:
    """Return the `region_name` and `endpoint_url` that a queue's URL or ARN, or a template of one, implies; each only
    if there is one. The endpoint is left out if `AWS_ENDPOINT_URL` or `AWS_ENDPOINT_URL_SQS` is set.
    """
    region, endpoint = _location_of(queue)
    if any(name in os.environ for name in ("AWS_ENDPOINT_URL_SQS", "AWS_ENDPOINT_URL")):
        endpoint = None
    return {name: value for name, value in (("region_name", region), ("endpoint_url", endpoint)) if value}


def _location_of(queue: str) -> tuple[str | None, str | None]:
    """Return the region and endpoint that a URL or ARN implies; None for each that it does not give. The endpoint is
    also None if it is the region's usual one.
    """
    if arn := _ARN_PREFIX.match(queue):
        return arn[1], None
    url = _ENDPOINT.match(queue)
    if url is None:
        return None, None
    endpoint, host = url.groups()
    if host == "queue.amazonaws.com":
        return "us-east-1", None
    for hosts, endpoint_url in ((_USUAL_HOSTS, None), (_OTHER_HOSTS, endpoint)):
        for pattern in hosts:
            if match := pattern.fullmatch(host):
                return match[1], endpoint_url
    return None, endpoint
