"""One sink's objects in S3-compatible storage. boto3's retries are off: the relay retries an upload itself.

An object's key is `PREFIX/SINK/MESSAGE_ID/LABEL/SHA256`. Writers choose their `message_id`, and may repeat one with
another payload. With the hash in the key, the second payload cannot replace the first. `labels.py` explains the label.
Objects that were stored by release 1.2 or earlier have no label, and must stay readable.
"""

import re
from base64 import b64encode
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from hashlib import md5, sha256
from typing import Any, Final, NamedTuple
from uuid import UUID

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError
from botocore.exceptions import ConnectionError as NoConnection
from botocore.parsers import ResponseParserError

from sinks.base import BadOption
from sinks.contract.options import check_files
from sinks.large_payloads.labels import Label
from sinks.large_payloads.listing import StoredObject, add_hooks, versions
from sinks.large_payloads.options import LargePayloads
from sinks.references import Reference
from sinks.shared.aws.connections import limit_connection_age

FRESH_S: Final = 3600.0
"""The age in seconds up to which an object is reused. An older object is uploaded again to restart its expiry."""
MOST_LISTINGS: Final = 200
"""The maximum number of messages whose objects are looked up separately. Above it, the whole folder is listed."""
RETRY_DELAYS_S = (0.25, 0.5, 1.0, 2.0, 4.0)
"""The pauses before a patient `Storage` repeats a request that was throttled, or met an error of the server."""

_TRANSIENT_STATUSES: Final = (429, 500, 502, 503, 504)
_NAME: Final = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})/(?:([^/]+)/)?([^/]+)")
_CHECKSUMS: Final = "request_checksum_calculation"
_SESSION_KEYS: Final = ("profile_name", "aws_access_key_id", "aws_secret_access_key", "aws_session_token")
_CLIENT_KEYS: Final = ("region_name", "endpoint_url", "use_ssl", "verify", "config")


class StorageError(Exception):
    """A failed call. The text contains no payload. `code` is the storage's error code, or None without a response."""

    def __init__(self, reason: str, code: str | None = None, status: int | None = None) -> None:
        super().__init__(reason)
        self.code = code
        self.is_outage = code is None or status in _TRANSIENT_STATUSES
        """True if other calls would probably fail too."""


class Payload(NamedTuple):
    """A stored object with the parts of its name."""

    stored: StoredObject
    message_id: UUID
    label: Label | None
    sha256: str


class Storage:
    """The stored objects of one sink. The client connects at the first call, and `timeout` is in seconds. Commands set
    `patient`, which repeats a request after a transient error.

    The constructor raises `BadOption` for an invalid option in `client`, and the calls raise `StorageError`.
    """

    def __init__(self, options: LargePayloads, sink: str, timeout: float, *, patient: bool = False) -> None:
        self.bucket = options.bucket
        self.folder = options.folder(sink)
        self._client_options = options.client
        self._upload = options.upload
        self._patient = patient
        self._client: Any = None
        try:
            if unknown_keys := sorted(self._client_options.keys() - {*_SESSION_KEYS, *_CLIENT_KEYS}):
                raise ValueError(f"there is no {unknown_keys[0]}, only {', '.join(_CLIENT_KEYS + _SESSION_KEYS)}")
            string_keys = self._client_options.keys() - {"use_ssl", "verify", "config"}
            if invalid_keys := sorted(name for name in string_keys if not isinstance(self._client_options[name], str)):
                raise ValueError(f"{invalid_keys[0]} must be a string")
            check_files(self._client_options, ["verify"])
            # Since 1.36, boto3 appends a checksum to the body. Some storage refuses that, and some stores it as data.
            checksum_options = {_CHECKSUMS: "when_required"} if hasattr(Config(), _CHECKSUMS) else {}
            defaults = Config(connect_timeout=timeout / 2, read_timeout=timeout, **checksum_options)
            no_retries = Config(retries={"total_max_attempts": 1, "mode": "standard"})
            self._config = defaults.merge(Config(**self._client_options.get("config", {}))).merge(no_retries)
        except (TypeError, ValueError, BotoCoreError) as error:
            raise BadOption("large_payloads", f"a client table that boto3 takes ({error})") from None
        self._uses_md5 = getattr(self._config, _CHECKSUMS, None) != "when_supported"
        """False if the user has enabled boto3's checksum. Some servers refuse a request with two checksums."""

    def put(self, message_id: UUID, body: bytes, label: str = "") -> Reference:
        """Store a message's body, unless that was done lately. The object exists when this returns."""
        key = f"{self.folder}{message_id}/{label and f'{label}/'}{sha256(body).hexdigest()}"
        try:
            with self._s3_client() as s3:
                if not self._is_fresh(s3, key):
                    checksum = {"ContentMD5": _md5(body)} if self._uses_md5 else {}
                    s3.put_object(Bucket=self.bucket, Key=key, Body=body, **checksum, **self._upload)
        except StorageError as error:
            if not isinstance(error.__cause__, NoConnection | HTTPClientError):
                self.close()  # The next client loads the credentials again.
            raise
        return Reference(f"s3://{self.bucket}/{key}")

    def find(self, message_ids: Collection[UUID] | None) -> Iterator[Payload]:
        """Yield all versions of these messages' objects. None selects all messages."""
        prefixes = [self.folder]
        if message_ids is not None and len(message_ids) <= MOST_LISTINGS:
            prefixes = [f"{self.folder}{message_id}/" for message_id in message_ids]
        with self._s3_client() as s3:
            for version in (version for prefix in prefixes for version in versions(s3, self.bucket, prefix)):
                name = _NAME.fullmatch(version.key.removeprefix(self.folder))
                if name and (message_ids is None or UUID(name[1]) in message_ids):
                    yield Payload(version, UUID(name[1]), Label.parse(name[2] or ""), name[3])

    def delete(self, stored: StoredObject) -> None:
        try:
            with self._s3_client() as s3:
                s3.delete_object(Bucket=self.bucket, **stored.arguments())
        except StorageError as error:
            if error.code not in ("NoSuchKey", "NoSuchVersion"):  # The object may have expired since the listing.
                raise

    def try_put(self) -> None:
        """Raise `StorageError` if `put` would be refused. Nothing stays in the bucket."""
        key = f"{self.folder}doctor"
        bad_checksum = {"ContentMD5": _md5(b"other")} if self._uses_md5 else {"ChecksumCRC32": "AAAAAQ=="}
        try:
            with self._s3_client() as s3:
                # S3 checks the bucket and the permission first, and then refuses the wrong checksum.
                response = s3.put_object(Bucket=self.bucket, Key=key, Body=b"", **bad_checksum, **self._upload)
        except StorageError as error:
            if error.code not in ("BadDigest", "InvalidDigest"):
                raise
        else:
            with suppress(StorageError):
                self.delete(StoredObject(key, response.get("VersionId")))

    def lifecycle_rules(self) -> list[Mapping[str, Any]]:
        try:
            with self._s3_client() as s3:
                return list(s3.get_bucket_lifecycle_configuration(Bucket=self.bucket).get("Rules", ()))
        except StorageError as error:
            if error.code != "NoSuchLifecycleConfiguration":
                raise
            return []

    def keeps_versions(self) -> bool:
        with self._s3_client() as s3:
            return bool(s3.get_bucket_versioning(Bucket=self.bucket).get("Status") == "Enabled")

    def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            client.close()

    def _is_fresh(self, s3: Any, key: str) -> bool:
        """Return whether an object was written lately. In a bucket with versions, each write would keep a copy."""
        try:
            head = s3.head_object(Bucket=self.bucket, Key=key)
            now = parsedate_to_datetime(head["ResponseMetadata"]["HTTPHeaders"]["date"])
            return bool((now - head["LastModified"]).total_seconds() < FRESH_S)
        except ClientError, KeyError, TypeError, ValueError:  # The object is missing, unreadable or undated.
            return False

    @contextmanager
    def _s3_client(self) -> Iterator[Any]:
        """Yield the boto3 client, and convert its errors in the block to `StorageError`."""
        try:
            # Keep the client in a local variable, because a concurrent upload that fails resets `self._client`.
            if (client := self._client) is None:
                session = boto3.session.Session(**{name: self._client_options.get(name) for name in _SESSION_KEYS})
                arguments = {name: self._client_options[name] for name in _CLIENT_KEYS if name in self._client_options}
                client = session.client("s3", **arguments | {"config": self._config})
                add_hooks(client)
                limit_connection_age(client)
                if self._patient:  # boto3's own retries would also repeat each time-out.
                    client.meta.events.register("needs-retry.s3", _retry_delay_s)
                self._client = client
            yield client
        except (BotoCoreError, ClientError, ResponseParserError, ValueError) as error:
            raise _to_storage_error(error) from error


def _retry_delay_s(response: Any, attempts: int, **_: Any) -> float | None:
    is_transient = response is not None and response[0].status_code in _TRANSIENT_STATUSES
    return RETRY_DELAYS_S[attempts - 1] if is_transient and attempts <= len(RETRY_DELAYS_S) else None


def _md5(body: bytes) -> str:
    return b64encode(md5(body, usedforsecurity=False).digest()).decode()


def _to_storage_error(error: Exception) -> StorageError:
    if isinstance(error, ClientError):
        parts = error.response.get("Error", {})
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        return StorageError(f"{parts.get('Code')}: {parts.get('Message', '')}"[:300], str(parts.get("Code")), status)
    if isinstance(error, ResponseParserError):  # Its text quotes the response, which may quote the request.
        return StorageError("the response is not in S3's format: check the endpoint and the proxy")
    return StorageError(str(error)[:300])
