"""The configuration keys that SQS and SNS share, and the botocore options that follow from them."""

import os
from collections.abc import Mapping
from functools import lru_cache
from inspect import signature
from typing import Annotated, Any, Final, Literal

import boto3
from botocore import exceptions as boto
from botocore.config import Config
from botocore.session import Session
from pydantic import Field, field_validator

from sinks.base import BadClient, BadOption, SinkConfig
from sinks.contract.options import check_files
from sinks.quantities import Size
from sinks.shared.aws.attributes import MAX_NAMED_HEADERS, is_header_name
from sinks.shared.envelopes.cloudevents import StructuredOptions
from sinks.template import Template

LARGEST: Final = 2**20
"""The largest message that any queue or topic can take, in bytes. Its own limit may be lower."""


class AwsOptions(StructuredOptions):
    """Configuration keys of both `type = "sqs"` and `type = "sns"`."""

    group: Template | None = None
    """The template of the `MessageGroupId`. Default: `"{key}"` for a FIFO destination, and none for a standard one,
    where groups turn on SQS's fair queuing.

    An id that AWS would refuse is replaced by `sha256-` and its hash. If a message lacks a value for the template, it
    is a group of its own in a FIFO destination, and has no group in a standard one.
    """
    in_flight: Annotated[int, Field(ge=1, le=64)] = 8
    """The maximum number of concurrent calls per worker, across all destinations."""
    size_limit: Annotated[Size, Field(ge=1024)] | None = None
    """The maximum size of one message, and of all messages in one call together. A larger message becomes dead.

    By default, the sink reads the destination's `MaximumMessageSize` every five minutes, and assumes 1 MiB if it
    cannot. A topic's limit is 256 KiB unless you have raised it.
    """
    attributes: tuple[str, ...] = ()
    """The headers that must remain separate message attributes, for example because a filter policy uses them."""
    attribute_types: Literal["string", "typed"] = "string"
    """With `"typed"`, a number has the type `Number`, and on SNS an array the type `String.Array`."""

    @field_validator("attributes", mode="before")
    @classmethod
    def _one_name(cls, names: object) -> object:
        return [names] if isinstance(names, str) else names

    @field_validator("attributes")
    @classmethod
    def _fit_every_message(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if invalid_names := [name for name in names if not is_header_name(name)]:
            raise ValueError(
                f'names that AWS allows for an attribute, and that are not the relay\'s: not "{invalid_names[0]}"'
            )
        if len({*names}) > MAX_NAMED_HEADERS:
            raise ValueError(f"at most {MAX_NAMED_HEADERS} names: the relay may need the rest of AWS's ten attributes")
        return tuple(dict.fromkeys(names))

    @property
    def has_group_per_key(self) -> bool:
        """True if all messages of a key get the same `MessageGroupId`."""
        return self.group is None or self.group.places <= {"key", "sink"}

    def location(self) -> dict[str, str]:
        """Return the `region_name` and `endpoint_url` that the destination's URL or ARN implies, if it does."""
        return {}

    def chosen_region(self) -> str | None:
        """Return the region that overrides the `client` table's; None if there is none."""
        return None


def check_options(config: SinkConfig[AwsOptions]) -> None:
    """Check the sink's options without calling AWS. Raises `BadClient` for an unknown or invalid option in `client`,
    such as a missing profile, and `BadOption` if no region can be found.
    """
    known_names = {*signature(boto3.session.Session.client).parameters, "profile_name"} - {"self", "service_name"}
    if unknown_names := sorted(set(config.client) - known_names):
        raise BadClient(dict.fromkeys(unknown_names, "an option that boto3 knows"))
    try:
        boto_config(config, config.client.get("config"))
    except (TypeError, boto.BotoCoreError) as error:
        raise BadClient({"config": f"what botocore's Config takes: {error}"}) from error
    check_files(config.client, ["verify"])
    try:
        region = region_of(config)
    except boto.BotoCoreError as error:
        raise BadClient({"profile_name": f"a profile of AWS's configuration: {error}"}) from error
    if not region:
        raise BadOption("region", "a region: here, in the queue's URL or ARN, or in AWS_DEFAULT_REGION or AWS_REGION")


def region_of(config: SinkConfig[AwsOptions]) -> str | None:
    """Return the region that the sink's clients call; None if there is none. Raises botocore's errors."""
    region: str | None = (
        client_options(config).get("region_name")
        or boto_config(config, config.client.get("config")).region_name
        or Session(profile=config.client.get("profile_name")).get_config_variable("region")
        # botocore ignores the variable that ECS and the other SDKs use. It comes last, so it overrides no profile.
        or os.environ.get("AWS_REGION")
    )
    return region


@lru_cache(maxsize=64)
def partition_of(region: str) -> str | None:
    """Return a region's partition, such as `aws-cn`; None if botocore does not know it."""
    try:
        return str(Session().get_partition_for_region(region))
    except boto.UnknownRegionError:
        return None


def client_options(config: SinkConfig[AwsOptions]) -> dict[str, Any]:
    """Return the options for boto3's session and clients: the region and endpoint from the destination's URL or ARN,
    overridden by the sink's `client` table, then by its own region.
    """
    region = config.options.chosen_region()
    return {**config.options.location(), **config.client, **({"region_name": region} if region else {})}


def boto_config(config: SinkConfig[AwsOptions], user_config: Config | Mapping[str, Any] | None) -> Config:
    """Return botocore's `Config` for look-ups: connect and read time-outs of a quarter of `send_timeout` each,
    overridden by `user_config`, the user's `client.config`. Retries are always off.
    """
    # Connecting and reading end within half of the send time-out, so that the other half is left for sending.
    return _merge_config(config, user_config, read_timeout=config.send_timeout / 4)


def sending_config(config: SinkConfig[AwsOptions], user_config: Config | Mapping[str, Any] | None) -> Config:
    """Return botocore's `Config` for sends: a read time-out of `send_timeout` and no parameter validation,
    overridden by `user_config`, the user's `client.config`. Retries are always off.
    """
    # Wait for a response as long as the batch may take, because without a response the messages are sent again.
    # Validation is off because `entries.py` has checked the entries, and botocore would put values into its errors.
    return _merge_config(config, user_config, read_timeout=config.send_timeout, parameter_validation=False)


def _merge_config(
    config: SinkConfig[AwsOptions], user_config: Config | Mapping[str, Any] | None, **defaults: Any
) -> Config:
    base_config = Config(
        connect_timeout=config.send_timeout / 4, max_pool_connections=config.options.in_flight, **defaults
    )
    overrides = Config(**user_config) if isinstance(user_config, Mapping) else user_config or Config()
    if not isinstance(overrides, Config):
        raise TypeError(f"expected a table of botocore.config.Config's options, got {user_config!r}")
    # Override the retry mode too. The environment or a profile may set "adaptive", which sleeps after throttling.
    return base_config.merge(overrides).merge(Config(retries={"total_max_attempts": 1, "mode": "standard"}))
