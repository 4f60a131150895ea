"""The configuration keys of `[sinks.NAME.large_payloads]`."""

from __future__ import annotations

import re
from typing import Annotated, Any

from pydantic import Field, field_validator

from sinks.base import SinkOptions
from sinks.quantities import Size


class LargePayloads(SinkOptions):
    """The storage for one sink's large payloads."""

    bucket: str
    prefix: str = ""
    """The folder of the objects in the bucket. It is empty or ends in a slash."""
    above: Annotated[Size, Field(ge=1024)] | None = None
    """The size of payload, key and headers above which a message is sent by reference. Default: the sink's own."""
    client: dict[str, Any] = Field(default_factory=dict, repr=False)
    """Options of `boto3.client`, and `profile_name`."""

    @field_validator("bucket")
    @classmethod
    def _bucket_name(cls, bucket: str) -> str:
        name = re.sub(r"^(?:s3://|arn:aws[a-z-]*:s3:::)", "", bucket.strip()).removesuffix("/")
        if not re.fullmatch(r"[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]", name):
            raise ValueError("a bucket's name, of a-z, 0-9, dots and hyphens; a folder in it goes into the key prefix")
        return name

    @field_validator("prefix")
    @classmethod
    def _folder(cls, prefix: str) -> str:
        names = [name for name in prefix.strip().split("/") if name]
        folder = "".join([f"{name}/" for name in names])
        # The URL travels in a header, where a NATS server would take "Nats-" for one of its own.
        if not re.fullmatch(r"[A-Za-z0-9_.=/-]{0,500}", folder) or {".", ".."} & {*names} or "Nats-" in folder:
            raise ValueError('a folder such as "outbox/prod", of letters, digits and "_.=-", without "Nats-"')
        return folder

    def folder(self, sink: str) -> str:
        """Return the beginning of the keys of a sink's objects."""
        return f"{self.prefix}{sink}/"

    def url(self, sink: str) -> str:
        """Return the beginning of the URLs of a sink's objects."""
        return f"s3://{self.bucket}/{self.folder(sink)}"
