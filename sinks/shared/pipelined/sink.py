"""The base class of sinks that publish a batch in waves.

A broker may refuse one message and take the next, as when a full queue has just freed some capacity. So with
`order = "key"` a wave has at most one message of each key, and the next begins when all are answered. Without order, a
batch is one wave.

AMQP transactions do not help, because they are not atomic. The header `Nats-Expected-Last-Msg-Id` works only for a
stream's sole publisher. Revisit this for the atomic batches of NATS.
"""

import random
import time
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Final

from sinks.base import (
    BadClient,
    Batch,
    Defer,
    Delivered,
    Message,
    Outcome,
    Reject,
    Retry,
    Sink,
    SinkConfig,
    SinkUnavailable,
    Unsendable,
)
from sinks.shared.pipelined.connection import Connection, Encoded, Paused, Transfer
from sinks.shared.pipelined.connection_loop import ConnectionLoop
from sinks.shared.pipelined.options import Address, BrokerOptions
from sinks.shared.tls_hints import TlsHints
from sinks.wire import check_not_apart

NO_TIME: Final = Retry("not sent: no time was left", counted=False)


class PipelinedSink[OptionsT: BrokerOptions, EncodedT: Encoded, ConnectionT: Connection[Any]](Sink[OptionsT]):
    """A sink with one `Connection` to any of the servers in its `url`. After a failure, the next call reconnects."""

    def __init__(self, config: SinkConfig[OptionsT]) -> None:
        """Check the options and the files that they name, without connecting."""
        super().__init__(config)
        if config.client:
            raise BadClient(dict.fromkeys(config.client, "no client options: this type has its own keys instead"))
        config.options.tls_context()
        self._link: tuple[ConnectionLoop, ConnectionT] | None = None
        self._connected_at = 0.0
        self._may_be_slow = False
        """True if the last attempt reached no server, and a server exceeded its share of the timeout. A handshake takes
        several round trips, so the next attempt lets one server use all of `send_timeout`.
        """
        addresses = config.options.location.addresses
        self._addresses = deque(random.sample(addresses, len(addresses)))
        """The servers in the order in which they are tried. The one that was tried last is at the end."""

    @abstractmethod
    def new_connection(self, address: Address) -> ConnectionT:
        """Return an unopened connection to this server."""

    @abstractmethod
    def encode(self, message: Message, position: int) -> EncodedT:
        """Return the message at `position` of its batch in the broker's form. May raise `Unsendable`."""

    def open(self) -> None:
        self._ensure_connected()

    def ask(self) -> bool:
        return self.call(lambda connection: connection.ping())

    def send(self, batch: Batch) -> Sequence[Outcome]:
        transfer = Transfer(batch, self.config.send_timeout, ordered=self.config.ordered)
        outcomes = transfer.outcomes
        encoded_messages: dict[int, EncodedT] = {}
        for position in outcomes.undecided():
            try:
                check_not_apart(batch.messages[position])
                encoded_messages[position] = self.encode(batch.messages[position], position)
            except Unsendable as error:
                outcomes[position] = Reject(str(error))
            except UnicodeError:
                outcomes[position] = Reject("a header has half of a surrogate pair, which UTF-8 cannot hold")
        try:
            if encoded_messages:
                self.call(lambda connection: _publish(connection, encoded_messages, transfer), transfer.end)
        except Paused as error:
            # Do not raise `SinkUnavailable`. The relay would close the connection, on which the broker will end the
            # pause.
            transfer.give_up()
            return outcomes.complete(Defer(str(error)))
        except SinkUnavailable as error:
            in_doubt = transfer.give_up()
            if not any(isinstance(outcome, Delivered | Reject) for outcome in outcomes):
                raise SinkUnavailable(error.reason, unknown=bool(in_doubt)) from None
            return outcomes.complete(Defer(error.reason))
        if transfer.suspects_server:
            self._leave_server()
        return outcomes.complete(NO_TIME)

    def call[T](self, work: Callable[[ConnectionT], Coroutine[Any, Any, T]], end: float | None = None) -> T:
        """Connect if need be, and run `work` on the connection.

        Args:
            end: the `time.monotonic()` by which `work` must have ended; by default `send_timeout` from now.

        Raises:
            SinkUnavailable: the connection failed, or time ran out. The connection is then closed.
        """
        end = end or time.monotonic() + self.config.send_timeout
        loop, connection = self._ensure_connected()
        try:
            return loop.submit(work(connection)).result(max(end - time.monotonic(), 0.0))
        except TimeoutError:
            self.close()
            raise SinkUnavailable(f"no answer within {self.config.send_timeout:g} s", unknown=False) from None
        except SinkUnavailable:
            self.close()
            raise

    def close(self) -> None:
        link, self._link = self._link, None
        if link is not None:
            link[0].end(link[1].close)

    def _leave_server(self) -> None:
        """Close the connection, so that the next one goes to another server. A server that is cut off from its cluster
        still answers pings, for as long as the partition lasts.

        A recently opened connection is kept. Otherwise a missing stream would cause a reconnect for each batch.
        """
        if len(self._addresses) > 1 and time.monotonic() - self._connected_at >= self.config.send_timeout / 2:
            self.close()

    def _ensure_connected(self) -> tuple[ConnectionLoop, ConnectionT]:
        if self._link is not None and self._link[1].failure is None:
            return self._link
        self.close()
        uses_full_timeout, self._may_be_slow = self._may_be_slow, False
        share_s = self.config.send_timeout / 2 / len(self._addresses)
        end = time.monotonic() + self.config.send_timeout
        reasons = []
        for address in list(self._addresses):
            seconds = end - time.monotonic() if uses_full_timeout else share_s
            if seconds <= 0:
                break
            self._addresses.rotate(-1)
            try:
                connection = self.new_connection(address)
            except ValueError as error:  # A file of credentials has changed since the constructor checked it.
                raise SinkUnavailable(str(error), unknown=False) from None
            loop = ConnectionLoop(f"connection {self.config.name}")
            try:
                loop.submit(connection.open()).result(seconds)
                self._connected_at = time.monotonic()
                self._link = (loop, connection)
                self._may_be_slow = False
                return self._link
            except TimeoutError:
                self._may_be_slow = not uses_full_timeout
                reasons.append(f"{address}: no answer within {seconds:.2g} s")
            except SinkUnavailable as error:
                reasons.append(f"{address}: {error.reason}")
            finally:
                if self._link is None:
                    loop.end(connection.close)
        reason = "; ".join(sorted(reasons))
        if not self._connected_at:
            options = self.config.options
            schemes = {scheme.tls: name for name, scheme in options.schemes.items()}
            hints = TlsHints(schemes[False], schemes[True])
            reason = hints.explain_first_connection(reason, uses_tls=options.location.tls)
        raise SinkUnavailable(reason, unknown=False)


async def _publish[EncodedT: Encoded](
    connection: Connection[EncodedT], encoded_messages: Mapping[int, EncodedT], transfer: Transfer
) -> None:
    for wave in transfer.outcomes.waves():
        if not transfer.may_publish():
            return
        await connection.publish([encoded_messages[position] for position in wave], transfer)
