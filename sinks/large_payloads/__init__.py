"""Large payloads by reference; see docs/guides/large-payloads.md.

`sink.py` wraps a sink, `storage.py` calls S3, and `doctor.py` checks the bucket. This module has the function for
consumers, and needs only the standard library.
"""

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Any

from sinks.references import REFERENCE, REFERENCE_NAMES, Reference

__all__ = ["BadReference", "resolve"]


class BadReference(ValueError):
    """A reference that no relay wrote for this bucket, or whose object has been changed."""


def resolve(
    body: bytes, headers: Mapping[Any, Any] | Iterable[tuple[Any, Any]] | None, s3: Any, *, bucket: str
) -> bytes:
    """Return a message's real body: the stored object if the message has a reference, and else `body`.

    Args:
        headers: the headers as the broker's client returns them, or the fields of an entry of a Redis stream.
        s3: a boto3 client for S3. Its errors are passed on, such as `NoSuchKey` for an object that has expired.
        bucket: the sink's bucket. No other bucket is read, even if a message refers to it.

    Raises:
        BadReference: the reference names another bucket, or the object's content does not match the hash in its name.
    """
    pairs = headers.items() if isinstance(headers, Mapping) else headers or ()
    url = next((value for name, value in pairs if _text(name) in REFERENCE_NAMES), None)
    if url is None:
        return body
    reference = Reference(_text(url))
    if not (reference.startswith(f"s3://{bucket}/") and reference.key):
        raise BadReference(f"{REFERENCE}: expected an object in s3://{bucket}/, got {reference[:200]!r}")
    stored: bytes = s3.get_object(Bucket=bucket, Key=reference.key)["Body"].read()
    if not reference.endswith(f"/{sha256(stored).hexdigest()}"):
        raise BadReference(f"{reference[:200]!r} does not have the SHA-256 that its name ends in")
    return stored


def _text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
