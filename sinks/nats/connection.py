"""A connection to NATS that publishes to JetStream, many messages at a time.

It reads the acknowledgements itself. With nats-py's `publish_async`, a denied subject or a lost connection would only
show as a time-out.

Instead of using a spare id after a stream was full, the sink could make the stream's leader step down. But that needs
an operator's permission, and disturbs other publishers. Revisit spare ids when NATS 2.11 is out of use.
"""

from __future__ import annotations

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
SILENCE_S: Final = 0.5
"""The wait for acknowledgements after which the sink asks whether their subjects have a stream at all."""
MOST_LOOK_UPS: Final = 100
FORGETS_REFUSED_IDS: Final = (2, 12)
"""The first version of NATS in which a full stream does not keep the id of a message that it refuses."""


class Refused(Exception):
    """A request to the server's API was denied, failed, or has no responder. The text says which."""

    def __init__(self, reason: str, *, denied: bool = False) -> None:
        super().__init__(reason)
        self.denied = denied


class NatsConnection(Connection[Publication]):
    """A connection with one inbox, in which each answer has its own subject."""

    def __init__(self, config: SinkConfig[NatsOptions], address: Address) -> None:
        super().__init__()
        # It logs tracebacks of its parser, which can quote what the server sent. The relay logs each reason once.
        logging.getLogger("nats").setLevel(logging.CRITICAL + 1)
        self._config = config
        self._address = address
        self._login = config.options.login()
        self._client = Client()
        self._inbox = ""
        self._numbers = count()
        self._awaited: dict[str, tuple[str, Callable[[Msg | None], None]]] = {}
        """By reply subject: the subject that was published to, and what takes the answer, or None for a denial."""
        self._last_error: Exception | None = None
        self._in_process: dict[str, list[Publication]] = {}
        """By stream: the messages of the current wave whose id it knows, although it has stored nothing under it."""
        self._given_up: deque[str] = deque(maxlen=MOST_LOOK_UPS)
        """The reply subjects of the latest messages that were deferred because a look-up found no stream."""
        self._trusts_look_ups = True
        """False once a stream has acknowledged one of those: it is in another domain or account, or mapped."""
        self.domain = config.options.domain
        self.api = f"$JS.{self.domain}.API" if self.domain else "$JS.API"
        """The beginning of the subjects of the JetStream API."""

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
                # After a reconnect it would send its buffer, whatever has become of the claim.
                allow_reconnect=False,
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
                connect_timeout=round(self._config.send_timeout) + 1,
                ping_interval=PING_INTERVAL_S,
                inbox_prefix=self._config.options.inbox_prefix,
                **self._login,
            )
            self._inbox = self._client.new_inbox()
            await self._client.subscribe(f"{self._inbox}.*", cb=self._on_answer)
        except Exception as error:  # noqa: BLE001 - also the errors of ssl and nkeys
            self.fail(errors.describe(self._last_error or error))
        await asyncio.sleep(0)  # The subscription leaves, or the ping would overtake it.
        await self.ping()

    async def publish(self, wave: Sequence[Publication], transfer: Transfer) -> None:
        limit = self.max_payload
        for one in wave:
            # nats-py compares only the body, and the server would close the connection.
            if one.size > limit:
                reason = f"{one.size:,} bytes with headers: max_payload allows {limit:,}"
                transfer.answered(one, Reject(reason, too_large=True))
        try:
            await self._publish_once([one for one in wave if one.size <= limit], transfer)
            version = self._client.connected_server_version
            if self._in_process and (version.major, version.minor) < FORGETS_REFUSED_IDS:
                await self._get_past_refused_ids(transfer)
        finally:
            for one in self._take_in_process():
                transfer.doubt([one])
                transfer.answered(one, errors.IN_PROCESS)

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

    async def request(self, subject: str, content: Mapping[str, Any], end: float | None = None) -> Mapping[str, Any]:
        """Send a request to the server's API, and return its answer.

        Raises:
            Refused: also if no answer has come when `time.monotonic()` is `end`.
        """
        found = errors.read_json(await self._ask(subject, json.dumps(content).encode() if content else b"", None, end))
        if not found:
            raise Refused(f"nothing responds on {subject}")
        if "error" in found:
            raise Refused(f"{subject}: {found['error'].get('description')}")
        return found

    async def close(self) -> None:
        await self._client.close()

    async def _publish_once(self, messages: Sequence[Publication], transfer: Transfer) -> None:
        """Publish messages. Each gets an outcome, or is added to `_in_process`."""
        transfer.publishing(messages)
        try:
            async for part in in_slices(messages):
                for one in part:
                    await self._send(one.destination, one.body, one.headers, partial(self._acknowledged, one, transfer))
            await self._await_acknowledgements(transfer)
        except SinkUnavailable as error:
            unanswered = [one for one in messages if one.position in transfer.in_flight]
            if errors.MAX_PAYLOAD in error.reason and unanswered:
                # An account can have a lower limit than the greeting says. If any message is over it, the largest is.
                largest = max(unanswered, key=lambda one: one.size)
                reason = f"{largest.size:,} bytes with headers: {errors.MAX_PAYLOAD}"
                transfer.answered(largest, Reject(reason, too_large=True))
            raise
        finally:
            self._awaited.clear()

    async def _get_past_refused_ids(self, transfer: Transfer) -> None:
        """Deliver the messages whose id is in process only because their stream once refused them.

        The leader of a replicated stream notes an id before it stores the message. Before NATS 2.12 it keeps the id
        even if the stream is full, and answers "in process" until the duplicate window ends. If that is still the
        answer after the stream has finished all earlier writes, nothing is stored under the id, and the message takes
        its next spare id. Every relay tries the same ids in the same order, so it finds a copy that another has stored.
        """
        while self._in_process and transfer.may_publish() and await self._finish_earlier_writes(transfer):
            await self._publish_once(self._take_in_process(), transfer)
            spares = [one.with_next_id() for messages in self._in_process.values() for one in messages]
            if not transfer.may_publish() or any(one.size > self.max_payload for one in spares):
                return
            self._in_process.clear()
            await self._publish_once(spares, transfer)

    async def _finish_earlier_writes(self, transfer: Transfer) -> bool:
        """Wait until the streams of `_in_process` have stored or refused all that was sent to them. Return False if one
        does not answer.
        """
        for stream, (first, *_) in list(self._in_process.items()):
            try:
                answer = await self._ask(first.destination, first.body, first.barrier_headers(), transfer.answers_end)
            except Refused:
                transfer.suspects_server = True
                return False
            if errors.code_of(answer) == errors.WRONG_LAST_ID:
                continue
            # A full work queue refuses the barrier at once, as it would the messages.
            for one in self._in_process.pop(stream):
                found = errors.read_acknowledgement(answer, one.destination)
                transfer.doubt([one])
                transfer.answered(one, found[0] if found and isinstance(found[0], Defer) else errors.IN_PROCESS)
        return True

    def _take_in_process(self) -> list[Publication]:
        by_stream, self._in_process = self._in_process, {}
        return [one for messages in by_stream.values() for one in messages]

    async def _ask(self, subject: str, body: bytes, headers: dict[str, str] | None, end: float | None) -> Msg:
        """Publish, and return the first answer. Raises `Refused` if that is denied, or none has come by `end`."""
        answers: list[Msg | None] = []

        def answered(answer: Msg | None) -> None:
            answers.append(answer)
            self.wake()

        reply = await self._send(subject, body, headers, answered)
        try:
            if not await self.until(lambda: answers, end):
                raise Refused(f"no answer from {subject}")
        finally:
            self._awaited.pop(reply, None)
        if answers[0] is None:
            raise Refused(f"the user may not publish to {subject}", denied=True)
        return answers[0]

    async def _send(
        self, subject: str, body: bytes, headers: dict[str, str] | None, answered: Callable[[Msg | None], None]
    ) -> str:
        """Publish with a new reply subject, and return that."""
        reply = f"{self._inbox}.{next(self._numbers)}"
        self._awaited[reply] = subject, answered
        try:
            await self._client.publish(subject, body, reply, headers)
        except (NatsError, OSError) as error:
            self.fail(errors.describe(self._client.last_error or error))
            raise SinkUnavailable(self.failure or "", unknown=False) from None
        return reply

    async def _await_acknowledgements(self, transfer: Transfer) -> None:
        def done() -> bool:
            return not transfer.in_flight

        if await self.until(done, min(time.monotonic() + SILENCE_S, transfer.answers_end)):
            return
        # The server reports a missing stream only if nobody else subscribes to the subject, as a monitor may.
        if self._trusts_look_ups:
            subjects = list({one.destination: None for one in transfer.in_flight.values()})[:MOST_LOOK_UPS]
            await asyncio.gather(*(self._defer_if_missing(subject, transfer) for subject in subjects))
        if not await self.until(done, transfer.answers_end):
            await self.ping()
            transfer.defer_unanswered(errors.UNACKNOWLEDGED)

    async def _defer_if_missing(self, subject: str, transfer: Transfer) -> None:
        end = min(time.monotonic() + SILENCE_S, transfer.answers_end)
        with suppress(Refused):
            if not (await self.request(f"{self.api}.STREAM.NAMES", {"subject": subject}, end)).get("streams"):
                self._given_up.extend(reply for reply, (to, _) in self._awaited.items() if to == subject)
                for one in [one for one in transfer.in_flight.values() if one.destination == subject]:
                    transfer.doubt([one])  # The subject may be mapped to a stream that this account cannot see.
                    transfer.answered(one, Defer(errors.NO_STREAM, subject))

    def _acknowledged(self, one: Publication, transfer: Transfer, answer: Msg | None) -> None:
        if one.position not in transfer.in_flight:
            return
        if answer is None:
            transfer.answered(one, Defer(errors.DENIED, one.destination))
        elif found := errors.read_acknowledgement(answer, one.destination):
            if isinstance(found[0], Defer) and found[0].reason == errors.NO_STREAM:
                transfer.suspects_server = True
            if found[0] is errors.IN_PROCESS:
                del transfer.in_flight[one.position]
                self._in_process.setdefault(str(errors.read_json(answer).get("stream")), []).append(one)
            elif one.spare and isinstance(found[0], Reject):
                # Only the longer id may have made it too large. Its own id is free again after the duplicate window.
                transfer.answered(one, errors.IN_PROCESS)
            else:
                transfer.answered(one, *found)
        if not transfer.in_flight:
            self.wake()

    async def _on_answer(self, answer: Msg) -> None:
        if answer.subject in self._given_up and "stream" in errors.read_json(answer):
            self._trusts_look_ups = False
        if awaited := self._awaited.get(answer.subject):
            awaited[1](answer)

    async def _on_error(self, error: Exception) -> None:
        self._last_error = error
        if denied := errors.PUBLISH_DENIED.search(str(error)):
            for reply in [reply for reply, (subject, _) in self._awaited.items() if subject.lower() == denied[1]]:
                self._awaited.pop(reply)[1](None)
        elif "permissions violation" in str(error):
            self.fail(f"the user may not subscribe to {self._config.options.inbox_prefix}.>, where answers arrive")

    async def _on_closed(self) -> None:
        error = self._client.last_error
        self.fail(errors.describe(error) if error else "the connection was closed")
