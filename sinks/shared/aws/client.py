"""The boto3 clients of a sink.

Credentials, regions, endpoints, signatures and connections are boto3's. Its retries are off: only the relay retries.

Calling `awscrt` directly would need less CPU time, but would bypass the user's settings for certificates, proxies and
instrumentation. Revisit this if botocore gets a faster transport.
"""

import copy
import logging
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import cache
from typing import Any, ClassVar, Final, NamedTuple

import boto3
import botocore.session
from botocore import exceptions as boto

from sinks.base import SinkConfig, SinkUnavailable
from sinks.shared.aws.connections import limit_connection_age
from sinks.shared.aws.errors import FOREIGN_RESPONSE, Cause, NotSent, Refused, Unanswered, aws_errors, describe
from sinks.shared.aws.options import LARGEST, AwsOptions, boto_config, client_options, region_of, sending_config
from sinks.shared.aws.throttling import ConcurrencyLimit

LOOKUP_TTL_S: Final = 300.0
"""Seconds for which a destination's address and size limit are cached."""

IDLE_S: Final = 10.0
"""Seconds without a send after which the next one uses new connections: idle ones may be dead."""

KEY_RELOAD_INTERVAL_S = 10.0
"""The minimum seconds between two readings of the credentials file while AWS denies access."""
_ROTATED_SOURCES = ("shared-credentials-file", "config-file", "custom-process")
_CREDENTIAL_OPTIONS = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")

_abandoned: ContextVar[threading.Event] = ContextVar("abandoned")

if logging.getLogger("botocore").level == logging.NOTSET:
    # At DEBUG, botocore logs whole requests, and payloads must never appear in logs.
    logging.getLogger("botocore").setLevel(logging.INFO)


class Destination(NamedTuple):
    """The cached result of looking up a queue or topic."""

    address: str
    """The queue's URL, or the topic's ARN."""
    limit: int
    """The maximum size in bytes of one message, and also of all messages of one call together."""
    until: float
    """The monotonic time at which this cache entry expires."""


class AwsClient(ABC):
    """One sink's boto3 clients, and a cache of destinations. Any thread may use them.

    Raises `SinkUnavailable` if botocore cannot create the clients, as without a region or with an unknown profile.
    """

    service: ClassVar[str]
    """The name of the service in botocore."""
    usual_limit: ClassVar[int] = LARGEST
    """The size limit in bytes of a destination that has the service's default settings."""

    def __init__(self, config: SinkConfig[AwsOptions]) -> None:
        options = config.options
        client = client_options(config)
        user_config = client.pop("config", None)
        keys = {name: client.pop(name, None) for name in _CREDENTIAL_OPTIONS}
        try:
            self.session = _new_session(client.pop("profile_name", None), keys)
            client["region_name"] = region_of(config)
            # Use two clients, because time-outs are set per client, and a send may wait longer than a look-up.
            self.boto = self.session.client(self.service, config=boto_config(config, user_config), **client)
            self._sender = self.session.client(self.service, config=sending_config(config, user_config), **client)
        except (boto.BotoCoreError, ValueError) as error:
            raise SinkUnavailable(describe(str(error)), unknown=False) from error
        limit_connection_age(self.boto)
        limit_connection_age(self._sender)
        self._sender.meta.events.register_last("before-send", _refuse_if_abandoned)
        self._created_at = self._last_call = time.monotonic()
        self._size_limit = options.size_limit
        self._destinations: dict[str, Destination] = {}
        self.call_limits: dict[str, int] = {}
        """The maximum bytes of a call with several messages, for each destination whose real limit is uncertain."""
        self.concurrency: defaultdict[str, ConcurrencyLimit] = defaultdict(lambda: ConcurrencyLimit(options.in_flight))
        self._lookup_locks: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)

    def destination(self, name: str) -> Destination:
        """Return the address and size limit of the destination with this name, ARN or URL, from the cache if possible.
        Raises `AwsError`.
        """
        with self._lookup_locks[name]:  # Calls that begin together share one look-up.
            destination = self._destinations.get(name)
            return self._look_up(name) if destination is None or destination.until < time.monotonic() else destination

    def call_limit(self, name: str) -> int:
        """Return the maximum size in bytes of a request with several messages, as far as that is known."""
        destination = self._destinations.get(name)
        return min(sys.maxsize if destination is None else destination.limit, self.call_limits.get(name, sys.maxsize))

    def renew_credentials(self) -> None:
        """Load the AWS credentials, and renew them if they expire soon. That can take long. Raises `AwsError`."""
        with aws_errors():
            if credentials := self.session.get_credentials():
                credentials.get_frozen_credentials()

    def may_have_old_keys(self) -> bool:
        """Return whether a new client may find other keys. botocore reads keys without an expiry only once."""
        source = getattr(self.session.get_credentials(), "method", None)
        return source in _ROTATED_SOURCES and time.monotonic() - self._created_at > KEY_RELOAD_INTERVAL_S

    def forget(self, name: str) -> None:
        """Drop a destination's cached address and size limit."""
        self._destinations.pop(name, None)

    def send(self, address: str, entries: Sequence[Mapping[str, Any]], abandoned: threading.Event) -> Mapping[str, Any]:
        """Send to the destination at `address`, unless `abandoned` is set before the request leaves. Return the
        response, which has `Successful` and `Failed`. Raises `AwsError`.
        """
        now = time.monotonic()
        if now - self._last_call > IDLE_S:
            # AWS or a gateway may have dropped idle connections unnoticed, and a call on one has an unknown outcome.
            # The client stays usable: it connects again.
            self._sender.close()
        self._last_call = now
        _abandoned.set(abandoned)
        with aws_errors():
            return self._call(address, entries)

    def close(self) -> None:
        """Close the idle connections. A request that has left goes on until its response or time-out."""
        self._sender.close()
        self.boto.close()

    @abstractmethod
    def _address_of(self, name: str) -> str:
        """Return the URL or ARN that sends to this destination need. Raises `AwsError`."""

    @abstractmethod
    def _read_limit(self, address: str) -> int:
        """Ask for a destination's `MaximumMessageSize` in bytes. Raises `AwsError`."""

    @abstractmethod
    def _call(self, address: str, entries: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
        """Send the entries in one call, and return the response. Raises botocore's errors."""

    def _look_up(self, name: str) -> Destination:
        try:
            address = self._address_of(name)
            limit = self._size_limit or self._limit_of(name, address)
        except KeyError as error:  # A server that is not AWS has responded with 200, so an expected field is missing.
            raise NotSent(FOREIGN_RESPONSE) from error
        destination = Destination(address, limit, time.monotonic() + LOOKUP_TTL_S)
        self._destinations[name] = destination
        return destination

    def _limit_of(self, name: str, address: str) -> int:
        try:
            limit = self._read_limit(address)
        except Refused as error:
            # A sender may lack the permission to read attributes, and an emulator may not know this attribute.
            if error.cause in (Cause.DENIED, Cause.CONTENT, Cause.OTHER):
                # A message above the usual limit is sent alone, so that AWS decides whether it is too large.
                self.call_limits.setdefault(name, self.usual_limit)
                return LARGEST
            raise
        self.call_limits.pop(name, None)
        return limit

    def _query(self, operation: Callable[..., Mapping[str, Any]], **parameters: Any) -> Mapping[str, Any]:
        try:
            with aws_errors():
                return operation(**parameters)
        except Unanswered as error:
            raise NotSent(str(error)) from error


def _new_session(profile: str | None, keys: Mapping[str, str | None]) -> Any:
    """Return a new boto3 session for this profile and these access `keys`, with a copy of the event hooks of boto3's
    default session, if there is one.

    The default session itself is not used: it keeps its credentials for the life of the process, and threads must not
    share a session.
    """
    default_session = boto3.DEFAULT_SESSION
    hooks = None if default_session is None else copy.copy(default_session.events)
    core_session = botocore.session.Session(event_hooks=hooks, include_builtin_handlers=hooks is None)
    session = boto3.session.Session(botocore_session=core_session, profile_name=profile, **keys)
    # Register the shared loader last. Otherwise every new boto3 session would add another search path to it.
    core_session.register_component("data_loader", _model_loader())
    return session


def _refuse_if_abandoned(**_: Any) -> None:
    """Raise `NotSent` if the calling thread's send was abandoned. This is botocore's last hook before a request leaves.

    Renewing credentials or another hook may have outlasted the call. The request would then be a second copy, behind
    later messages of its key.
    """
    if _abandoned.get().is_set():
        raise NotSent("the call has ended")


@cache
def _model_loader() -> Any:
    """Return a shared loader of service models. A separate loader would cost each worker 0.1 s and 8 MB."""
    return botocore.session.Session().get_component("data_loader")
