"""The boto3 clients of a sink, and the threads that call them.

Credentials, regions, endpoints, signatures and connections are boto3's. Its retries are off: only the relay retries.

Calling `awscrt` directly would need less CPU time, but would bypass the user's settings for certificates, proxies and
instrumentation. Revisit this if botocore gets a faster transport.
"""

from __future__ import annotations

import copy
import logging
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from functools import cache, partial
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

import boto3
import botocore.session
from botocore import exceptions as boto

from sinks.aws.errors import FOREIGN_RESPONSE, Cause, NotSent, Refused, Unanswered, aws_errors, describe
from sinks.aws.failures import ConcurrencyLimit
from sinks.aws.options import LARGEST, AwsOptions, boto_config, client_options, sending_config
from sinks.base import SinkConfig, SinkUnavailable

T = TypeVar("T")

LOOKUP_TTL_S: Final = 300.0
"""Seconds for which a destination's address and size limit are cached."""

IDLE_S: Final = 10.0
"""Seconds without a send after which the next one uses new connections: idle ones may be dead."""

_KEYS = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")

if logging.getLogger("botocore").level == logging.NOTSET:
    # At DEBUG it would write whole requests: payloads never go into logs.
    logging.getLogger("botocore").setLevel(logging.INFO)


class Destination(NamedTuple):
    """The cached result of looking up a queue or topic."""

    address: str
    """The queue's URL, or the topic's ARN."""
    limit: int
    """The most bytes of one message, and also of all messages of one call together."""
    until: float
    """The monotonic time at which this cache entry expires."""

    @property
    def url(self) -> str:
        """The former name of `address`."""
        return self.address


class AwsClient(ABC):
    """One sink's boto3 clients, with a thread pool for destination look-ups and sends, and a cache of destinations.

    Raises `SinkUnavailable` if botocore cannot create the clients, as without a region or with an unknown profile.
    """

    service: ClassVar[str]
    """The name of the service in botocore."""
    usual_limit: ClassVar[int] = LARGEST
    """The size limit in bytes of a destination that has the service's default settings."""

    def __init__(self, config: SinkConfig[AwsOptions]) -> None:
        options = config.options
        client = client_options(config)
        given = client.pop("config", None)
        keys = {name: client.pop(name, None) for name in _KEYS}
        try:
            self.session = _new_session(client.pop("profile_name", None), keys)
            # Two clients, because a time-out belongs to a client, and a send may wait longer than a look-up.
            self.boto = self.session.client(self.service, config=boto_config(config, given), **client)
            self._sender = self.session.client(self.service, config=sending_config(config, given), **client)
        except (boto.BotoCoreError, ValueError) as error:
            raise SinkUnavailable(describe(str(error)), unknown=False) from error
        self._closed = threading.Event()
        self._sender.meta.events.register_last("before-send", partial(_refuse_if, self._closed))
        self._last_call = time.monotonic()
        self.accepted_at = 0.0
        """The `time.monotonic()` at the start of the latest batch of which AWS accepted a message."""
        self._size_limit = options.size_limit
        self._destinations: dict[str, Destination] = {}
        self.call_limits: dict[str, int] = {}
        """The most bytes of a call with several messages, for each destination whose own limit is in doubt."""
        self.concurrency: defaultdict[str, ConcurrencyLimit] = defaultdict(lambda: ConcurrencyLimit(options.in_flight))
        self._executor = ThreadPoolExecutor(options.in_flight, f"{self.service}-{config.name}")

    def destination(self, name: str) -> Future[Destination]:
        """Return a future of the address and size limit of the destination with this name, ARN or URL, from the cache
        if possible. The future may raise `AwsError`.
        """
        known = self._destinations.get(name)
        if known is None or known.until < time.monotonic():
            return self._submit(self._look_up, name)
        future: Future[Destination] = Future()
        future.set_result(known)
        return future

    def credentials(self) -> Future[None]:
        """Load the AWS credentials in a pool thread, and renew them if they are about to expire, which can take long.
        The future ends when that is done, and may raise `AwsError`.
        """
        return self._submit(self._renew)

    def forget(self, name: str) -> None:
        """Drop a destination's cached address and size limit."""
        self._destinations.pop(name, None)

    def start(self, address: str, entries: Sequence[Mapping[str, Any]]) -> Future[Mapping[str, Any]]:
        """Start a send to the destination at `address` in a pool thread. Return a future of the response,
        which has `Successful` and `Failed`. The future may raise `AwsError`.
        """
        now = time.monotonic()
        if now - self._last_call > IDLE_S:
            # AWS or a gateway may have dropped idle connections unnoticed, and a call on one has an unknown outcome.
            # The client stays usable: it connects again.
            self._sender.close()
        self._last_call = now
        return self._submit(self._send, address, entries)

    def close(self) -> None:
        """Close the client for good, without waiting. A call that has not reached the HTTP client yet is not sent; one
        that has goes on in its thread until its response or time-out.
        """
        self._closed.set()
        self._executor.shutdown(wait=False)
        self._sender.close()
        self.boto.close()

    def _submit(self, work: Callable[..., T], *arguments: Any) -> Future[T]:
        # With the caller's context, a tracer that instruments botocore finds the span of the batch.
        try:
            return self._executor.submit(copy_context().run, work, *arguments)
        except RuntimeError:
            if not self._closed.is_set():
                raise
        refused: Future[T] = Future()
        refused.set_exception(NotSent("the client was closed meanwhile"))
        return refused

    def _renew(self) -> None:
        with aws_errors():
            if found := self.session.get_credentials():
                found.get_frozen_credentials()

    @abstractmethod
    def _address_of(self, name: str) -> str:
        """Return the URL or ARN that sends to this destination need. Raises `AwsError`."""

    @abstractmethod
    def _read_limit(self, address: str) -> int:
        """Ask for a destination's `MaximumMessageSize` in bytes. Raises `AwsError`."""

    @abstractmethod
    def _call(self, address: str, entries: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
        """Send the entries in one call, and return the response. Raises botocore's errors."""

    def _send(self, address: str, entries: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
        with aws_errors():
            return self._call(address, entries)

    def _look_up(self, name: str) -> Destination:
        try:
            address = self._address_of(name)
            limit = self._size_limit or self._limit_of(name, address)
        except KeyError as error:  # from botocore or from us, if another server answers with 200
            raise NotSent(FOREIGN_RESPONSE) from error
        found = Destination(address, limit, time.monotonic() + LOOKUP_TTL_S)
        self._destinations[name] = found
        return found

    def _limit_of(self, name: str, address: str) -> int:
        try:
            limit = self._read_limit(address)
        except Refused as error:
            # A sender may lack the permission to read attributes, and an emulator may not know this one.
            if error.cause in (Cause.DENIED, Cause.CONTENT, Cause.OTHER):
                # A larger message goes alone, so that AWS decides whether it is too large.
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
    default = boto3.DEFAULT_SESSION
    hooks = None if default is None else copy.copy(default.events)
    core = botocore.session.Session(event_hooks=hooks, include_builtin_handlers=hooks is None)
    session = boto3.session.Session(botocore_session=core, profile_name=profile, **keys)
    # Only now: each boto3 session adds a search path to the loader that it finds, and this one is shared.
    core.register_component("data_loader", _models())
    return session


def _refuse_if(closed: threading.Event, **_: Any) -> None:
    """Raise `NotSent` if `closed` is set. This is botocore's last hook before a send request leaves.

    Renewing credentials or another hook may have outlasted the batch. The request would then be a second copy, behind
    later messages of its key.
    """
    if closed.is_set():
        raise NotSent("the batch has ended")


@cache
def _models() -> Any:
    """Return a shared loader of service models: reading them takes most of the time that a new client takes."""
    return botocore.session.Session().get_component("data_loader")
