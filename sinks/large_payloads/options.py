"""The configuration keys of `[sinks.NAME.large_payloads]`."""

import re
from typing import Annotated, Any, Final

from pydantic import Field, field_validator

from sinks.base import SinkOptions
from sinks.quantities import Size

_UPLOAD_ARGUMENTS: Final = (
    "ServerSideEncryption",
    "SSEKMSKeyId",
    "SSEKMSEncryptionContext",
    "BucketKeyEnabled",
    "ACL",
    "ExpectedBucketOwner",
)
"""Customer-provided keys (SSE-C) are not supported, because the consumers' clients could not read the objects."""


class LargePayloads(SinkOptions):
    """The S3 storage for one sink's large payloads. See docs/guides/large-payloads.md."""

    bucket: str
    """The name of the bucket."""
    prefix: str = ""
    """A folder in the bucket. If several databases share a bucket, give each database its own prefix."""
    above: Annotated[Size, Field(ge=1024)] | None = None
    """The size of payload, kind, key and headers together above which a message is sent by reference.

    The default is 1,000,000 bytes, or 250,000 for SNS. It is lowered to fit the sink's `size_limit` or
    `message.max.bytes`.
    """
    client: dict[str, Any] = Field(default_factory=dict, repr=False)
    """Options for boto3: `region_name`, `endpoint_url`, `use_ssl`, `verify`, `config`, `profile_name` and access keys.

    The storage inherits nothing from the sink's own `client`.
    """
    upload: dict[str, Any] = Field(default_factory=dict)
    """Further arguments of boto3's `put_object`.

    They can be `ServerSideEncryption`, `SSEKMSKeyId`, `SSEKMSEncryptionContext`, `BucketKeyEnabled`, `ACL` and
    `ExpectedBucketOwner`.
    """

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
        # The URL is sent in a header, where a NATS server would mistake "Nats-" for one of its own headers.
        if not re.fullmatch(r"[A-Za-z0-9_.=/-]{0,500}", folder) or {".", ".."} & {*names} or "Nats-" in folder:
            raise ValueError('a folder such as "outbox/prod", of letters, digits and "_.=-", without "Nats-"')
        return folder

    @field_validator("upload")
    @classmethod
    def _upload_arguments(cls, arguments: dict[str, Any]) -> dict[str, Any]:
        # The name of an environment variable does not keep the case.
        names = {name.lower(): name for name in _UPLOAD_ARGUMENTS}
        upload = {names.get(name.lower(), name): value for name, value in arguments.items()}
        for name, value in upload.items():
            if name not in _UPLOAD_ARGUMENTS:
                raise ValueError(f"only {', '.join(_UPLOAD_ARGUMENTS)}, and not {name}")
            if name == "BucketKeyEnabled":
                if str(value).lower() not in ("true", "false"):
                    raise ValueError(f"true or false for {name}")
                upload[name] = str(value).lower() == "true"
            elif not (isinstance(value, str) and re.fullmatch(r"[!-~]+", value)):
                raise ValueError(f"a string without spaces for {name}")
            elif name.startswith("SSEKMS") and "kms" not in str(upload.get("ServerSideEncryption")):
                raise ValueError(f'ServerSideEncryption = "aws:kms" beside {name}')
        return upload

    def folder(self, sink: str) -> str:
        """Return the beginning of the keys of a sink's objects."""
        return f"{self.prefix}{sink}/"

    def url(self, sink: str) -> str:
        """Return the beginning of the URLs of a sink's objects."""
        return f"s3://{self.bucket}/{self.folder(sink)}"
