"""A connection to NATS that publishes to JetStream, many messages at a time.

The connection reads the acknowledgements itself. With nats-py's `publish_async`, a denied subject or a lost connection
would only show as a time-out.

A message that a full stream has refused may need a spare id (see `_retry_with_spare_ids`). The sink could instead make
the stream's leader step down, but that needs an operator's permission, and disturbs other publishers. Revisit spare ids
when NATS 2.11 is out of use.
"""

import asyncio
import json
import logging
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import Error as NatsError

from sinks.base import Defer, Reject, SinkConfig, SinkUnavailable
from sinks.nats import errors
from sinks.nats.options import NatsOptions
from sinks.nats.publications import Publication
from sinks.shared.pipelined.connection import Connection, Transfer, in_slices
from sinks.shared.pipelined.options import Address

PING_INTERVAL_S: Final = 20
LOOKUP_AFTER_S: Final = 0.5
"""The seconds to wait for acknowledgements before looking up whether the subjects have a stream at all."""
MAX_LOOKUPS: Final = 100
FORGETS_REFUSED_IDS: Final = (2, 12)
"""The first version of NATS in which a full stream does not keep the id of a message that it refuses."""


class Refused(Exception):
    """A request to the server's API was denied, failed, or has no responder. The text says which."""

    def __init__(self, reason: str, *, denied: bool = False) -> None:
        super().__init__(reason)
        self.denied = denied


class NatsConnection(Connection[Publication]):
    """A connection with one inbox, in which each reply has its own subject."""

    def __init__(self, config: SinkConfig[NatsOptions], address: Address) -> None:
        super().__init__()
        # Silence nats-py, because its parser's tracebacks can quote data from the server. The relay logs each failure
        # once itself.
        logging.getLogger("nats").setLevel(logging.CRITICAL + 1)
        self._config = config
        self._address = address
        self._login = config.options.login()
        self._client = Client()
        self._inbox = ""
        self._reply_ids = count()
        self._pending_replies: dict[str, tuple[str, Callable[[Msg | None], None]]] = {}
        """Maps a reply subject to the published subject and a callback. The callback gets None if the publish is
        denied.
        """
        self._last_error: Exception | None = None
        self._in_process: dict[str, list[Publication]] = {}
        """The current wave's messages that were reported as "in process", by stream. The stream knows their ids, but
        has not stored them.
        """
        self._abandoned_replies: deque[str] = deque(maxlen=MAX_LOOKUPS)
        """The reply subjects of the latest messages that were deferred because a look-up found no stream."""
        self._trusts_lookups = True
        """False once a stream has acknowledged an abandoned message. Look-ups cannot see that stream, because it is in
        another domain or account, or behind a subject mapping.
        """
        self.domain = config.options.domain
        self.api = f"$JS.{self.domain}.API" if self.domain else "$JS.API"
        """The subject prefix of the JetStream API."""

    @property
    def max_payload(self) -> int:
        """The server's limit for the bytes of a message."""
        return self._client.max_payload

    async def open(self) -> None:
        try:
            await self._client.connect(
                f"nats://{self._address}",
                name=f"outbox-relay {self._config.name}",
                error_cb=self._on_error,
                closed_cb=self._on_closed,
                # After a reconnect, nats-py would send its buffered messages even if their claim has been lost.
                allow_reconnect=False,
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
                connect_timeout=round(self._config.send_timeout) + 1,
                ping_interval=PING_INTERVAL_S,
                inbox_prefix=self._config.options.inbox_prefix,
                **self._login,
            )
            self._inbox = self._client.new_inbox()
            await self._client.subscribe(f"{self._inbox}.*", cb=self._on_reply)
        except Exception as error:  # noqa: BLE001 - also the errors of ssl and nkeys
            self.fail(errors.describe(self._last_error or error))
        await asyncio.sleep(0)  # Let the client send the subscription, so that the ping cannot overtake it.
        await self.ping()

    async def publish(self, wave: Sequence[Publication], transfer: Transfer) -> None:
        limit = self.max_payload
        for message in wave:
            # Check the size with headers. nats-py checks only the body, and the server closes the connection if a
            # message is too large.
            if message.size > limit:
                reason = f"{message.size:,} bytes with headers: max_payload allows {limit:,}"
                transfer.answered(message, Reject(reason, too_large=True))
        try:
            await self._publish_once([message for message in wave if message.size <= limit], transfer)
            version = self._client.connected_server_version
            if self._in_process and (version.major, version.minor) < FORGETS_REFUSED_IDS:
                await self._retry_with_spare_ids(transfer)
        finally:
            for message in self._take_in_process():
                transfer.mark_in_doubt([message])
                transfer.answered(message, errors.IN_PROCESS)

    async def ping(self) -> bool:
        pong = asyncio.ensure_future(self._client.flush(round(self._config.send_timeout) + 1))
        pong.add_done_callback(self.wake)
        try:
            await self.until(pong.done)
        finally:
            pong.cancel()
        if error := pong.exception():
            self.fail(errors.describe(error))
        if self.failure is not None:
            raise SinkUnavailable(self.failure, unknown=False)
        return True

    async def request(
        self, subject: str, content: Mapping[str, Any], deadline: float | None = None
    ) -> Mapping[str, Any]:
        """Send a request to the server's API, and return its answer.

        Raises:
            Refused: the request failed, or no reply arrived by `deadline`, a `time.monotonic()` value.
        """
        response = errors.read_json(
            await self._send_and_wait(subject, json.dumps(content).encode() if content else b"", None, deadline)
        )
        if not response:
            raise Refused(f"nothing responds on {subject}")
        if "error" in response:
            raise Refused(f"{subject}: {response['error'].get('description')}")
        return response

    async def close(self) -> None:
        await self._client.close()

    async def _publish_once(self, messages: Sequence[Publication], transfer: Transfer) -> None:
        """Publish messages. Each gets an outcome, or is added to `_in_process`."""
        transfer.publishing(messages)
        try:
            async for part in in_slices(messages):
                for message in part:
                    await self._send(
                        message.destination,
                        message.body,
                        message.headers,
                        partial(self._on_acknowledgement, message, transfer),
                    )
            await self._await_acknowledgements(transfer)
        except SinkUnavailable as error:
            unanswered = [message for message in messages if message.position in transfer.in_flight]
            if errors.MAX_PAYLOAD in error.reason and unanswered:
                # An account's limit can be lower than the server announced. Only the largest message is certain to
                # exceed it.
                largest = max(unanswered, key=lambda message: message.size)
                reason = f"{largest.size:,} bytes with headers: {errors.MAX_PAYLOAD}"
                transfer.answered(largest, Reject(reason, too_large=True))
            raise
        finally:
            self._pending_replies.clear()

    async def _retry_with_spare_ids(self, transfer: Transfer) -> None:
        """Deliver the messages whose id is in process only because their stream once refused them.

        The leader of a replicated stream notes an id before it stores the message. Before NATS 2.12 it keeps the id
        even if the stream is full, and answers "in process" until the duplicate window ends. If that is still the
        answer after the stream has finished all earlier writes, nothing is stored under the id, and the message takes
        its next spare id. Every relay tries the same ids in the same order, so it finds a copy that another has stored.
        """
        while self._in_process and transfer.may_publish() and await self._finish_earlier_writes(transfer):
            await self._publish_once(self._take_in_process(), transfer)
            spares = [message.with_next_id() for messages in self._in_process.values() for message in messages]
            if not transfer.may_publish() or any(message.size > self.max_payload for message in spares):
                return
            self._in_process.clear()
            await self._publish_once(spares, transfer)

    async def _finish_earlier_writes(self, transfer: Transfer) -> bool:
        """Wait until the streams of `_in_process` have stored or refused all earlier messages. Return False if a stream
        does not reply.
        """
        for stream, (first_message, *_) in list(self._in_process.items()):
            try:
                reply = await self._send_and_wait(
                    first_message.destination, first_message.body, first_message.barrier_headers(), transfer.answers_end
                )
            except Refused:
                transfer.suspects_server = True
                return False
            if errors.code_of(reply) == errors.WRONG_LAST_ID:
                continue
            # A full work queue refuses the barrier at once, as it would the messages.
            for message in self._in_process.pop(stream):
                result = errors.read_acknowledgement(reply, message.destination)
                transfer.mark_in_doubt([message])
                transfer.answered(message, result[0] if result and isinstance(result[0], Defer) else errors.IN_PROCESS)
        return True

    def _take_in_process(self) -> list[Publication]:
        by_stream, self._in_process = self._in_process, {}
        return [message for messages in by_stream.values() for message in messages]

    async def _send_and_wait(
        self, subject: str, body: bytes, headers: dict[str, str] | None, deadline: float | None
    ) -> Msg:
        """Publish, and return the first reply. Raises `Refused` on a denial, or if no reply arrives by `deadline`."""
        replies: list[Msg | None] = []

        def on_reply(reply: Msg | None) -> None:
            replies.append(reply)
            self.wake()

        reply_subject = await self._send(subject, body, headers, on_reply)
        try:
            if not await self.until(lambda: replies, deadline):
                raise Refused(f"no answer from {subject}")
        finally:
            self._pending_replies.pop(reply_subject, None)
        if replies[0] is None:
            raise Refused(f"the user may not publish to {subject}", denied=True)
        return replies[0]

    async def _send(
        self, subject: str, body: bytes, headers: dict[str, str] | None, on_reply: Callable[[Msg | None], None]
    ) -> str:
        """Publish a message, and return its new reply subject."""
        reply_subject = f"{self._inbox}.{next(self._reply_ids)}"
        self._pending_replies[reply_subject] = subject, on_reply
        try:
            await self._client.publish(subject, body, reply_subject, headers)
        except (NatsError, OSError) as error:
            self.fail(errors.describe(self._client.last_error or error))
            raise SinkUnavailable(self.failure or "", unknown=False) from None
        return reply_subject

    async def _await_acknowledgements(self, transfer: Transfer) -> None:
        def done() -> bool:
            return not transfer.in_flight

        if await self.until(done, min(time.monotonic() + LOOKUP_AFTER_S, transfer.answers_end)):
            return
        # The server reports a missing stream only if nobody else subscribes to the subject, as a monitor may.
        if self._trusts_lookups:
            subjects = list({message.destination: None for message in transfer.in_flight.values()})[:MAX_LOOKUPS]
            await asyncio.gather(*(self._defer_if_missing(subject, transfer) for subject in subjects))
        if not await self.until(done, transfer.answers_end):
            await self.ping()
            transfer.defer_unanswered(errors.UNACKNOWLEDGED)

    async def _defer_if_missing(self, subject: str, transfer: Transfer) -> None:
        deadline = min(time.monotonic() + LOOKUP_AFTER_S, transfer.answers_end)
        with suppress(Refused):
            if not (await self.request(f"{self.api}.STREAM.NAMES", {"subject": subject}, deadline)).get("streams"):
                self._abandoned_replies.extend(
                    reply_subject for reply_subject, (target, _) in self._pending_replies.items() if target == subject
                )
                for message in [message for message in transfer.in_flight.values() if message.destination == subject]:
                    # The subject may be mapped to a stream that this account cannot see.
                    transfer.mark_in_doubt([message])
                    transfer.answered(message, Defer(errors.NO_STREAM, subject))

    def _on_acknowledgement(self, message: Publication, transfer: Transfer, reply: Msg | None) -> None:
        if message.position not in transfer.in_flight:
            return
        if reply is None:
            transfer.answered(message, Defer(errors.DENIED, message.destination))
        elif result := errors.read_acknowledgement(reply, message.destination):
            if isinstance(result[0], Defer) and result[0].reason == errors.NO_STREAM:
                transfer.suspects_server = True
            if result[0] is errors.IN_PROCESS:
                del transfer.in_flight[message.position]
                self._in_process.setdefault(str(errors.read_json(reply).get("stream")), []).append(message)
            elif message.spare and isinstance(result[0], Reject):
                # The message may be too large only because the spare id is longer. Retry it, because its original id is
                # free again after the duplicate window.
                transfer.answered(message, errors.IN_PROCESS)
            else:
                transfer.answered(message, *result)
        if not transfer.in_flight:
            self.wake()

    async def _on_reply(self, reply: Msg) -> None:
        if reply.subject in self._abandoned_replies and "stream" in errors.read_json(reply):
            self._trusts_lookups = False
        if pending_reply := self._pending_replies.get(reply.subject):
            pending_reply[1](reply)

    async def _on_error(self, error: Exception) -> None:
        self._last_error = error
        if denial := errors.PUBLISH_DENIED.search(str(error)):
            for reply_subject in [
                reply_subject
                for reply_subject, (subject, _) in self._pending_replies.items()
                if subject.lower() == denial[1]
            ]:
                self._pending_replies.pop(reply_subject)[1](None)
        elif "permissions violation" in str(error):
            self.fail(f"the user may not subscribe to {self._config.options.inbox_prefix}.>, where answers arrive")

    async def _on_closed(self) -> None:
        error = self._client.last_error
        self.fail(errors.describe(error) if error else "the connection was closed")
