"""The sink for NATS JetStream.

Delivery is at least once. A stream drops a duplicate that arrives within its duplicate window, by `Nats-Msg-Id`. The
sink creates no stream. `publications.py` encodes messages, `connection.py` publishes them, and `errors.py` classifies
the answers.
"""

import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from sinks.base import BadOption, Message, SinkConfig, SinkUnavailable
from sinks.doctor import Backlog, Examined, Finding
from sinks.nats.connection import NatsConnection, Refused
from sinks.nats.doctor import DISCARDS, DROPS, examine
from sinks.nats.losses import LossCheckingConnection
from sinks.nats.options import NatsOptions
from sinks.nats.publications import Publication, PublicationMaker
from sinks.nats.results import NatsTracker
from sinks.nats.streams import depth_of, streams_of
from sinks.receipts import Tracked, Tracker
from sinks.references import Referring
from sinks.shared.pipelined.options import Address
from sinks.shared.pipelined.sink import PipelinedSink
from sinks.window import Load, Measured, Wanted

LONGEST_DUPLICATE_WINDOW_S: Final = 86_400.0
"""The assumed maximum of a stream's duplicate window. The real value is not in the sink's options."""


class NatsSink(PipelinedSink[NatsOptions, Publication, NatsConnection], Measured, Tracked, Examined, Referring):
    """The sink of `type = "nats"`. Its destinations are subjects, and the `queues` of its window are streams."""

    Options = NatsOptions
    measures = frozenset({"depth", "queues"})

    def __init__(self, config: SinkConfig[NatsOptions]) -> None:
        super().__init__(config)
        config.options.login()
        self._maker = PublicationMaker(config)

    @classmethod
    def deduplication_s(cls, options: NatsOptions) -> float:
        return LONGEST_DUPLICATE_WINDOW_S

    @classmethod
    def orders_by_default(cls, options: NatsOptions, client: Mapping[str, Any]) -> bool:
        return True

    def fingerprint(self) -> str:
        return f"nats {self.config.options.location.servers} subject {self.config.options.subject}"

    @property
    def sole_destination(self) -> str | None:
        return self.config.options.subject.constant

    def destination(self, message: Message) -> str | None:
        return self._maker.subjects.of(message)

    def new_connection(self, address: Address) -> NatsConnection:
        if self.config.options.allow_loss:
            return NatsConnection(self.config, address)
        return LossCheckingConnection(self.config, address, self._maker.subjects.pattern)

    def encode(self, message: Message, position: int) -> Publication:
        return self._maker.make(message, position)

    def body_of(self, message: Message) -> bytes:
        return self.encode(message, 0).body

    def check_window(self, wanted: Wanted) -> None:
        if not wanted.queues and self._maker.subjects.pattern == ">":
            raise BadOption("window.queues", "the streams to count, because messages choose theirs")
        if not all(re.fullmatch(r"[^\s.*>/\\]+", name) for name in wanted.queues):
            raise BadOption("window.queues", "names of streams, which have no dots, spaces, slashes, * or >")

    def load(self, wanted: Wanted) -> Load:
        return Load(self.call(partial(self._depth, wanted)))

    def tracker(self, ledger: str, notes: dict[str, object]) -> Tracker:
        return NatsTracker(self.call, self._maker.subjects.pattern, notes)

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        for finding in self.call(partial(examine, pattern=self._maker.subjects.pattern, backlog=backlog)):
            if not (finding.kind in (DROPS, DISCARDS) and self.config.options.allow_loss):
                yield finding

    async def _depth(self, wanted: Wanted, connection: NatsConnection) -> int:
        try:
            streams = {*wanted.queues} or await streams_of(connection, self._maker.subjects.pattern)
            # The streams may be in another domain, and full. Reporting a depth of 0 would silently open the window.
            if not streams:
                raise Refused(f'no stream found for "{self._maker.subjects.pattern}": create it, or set the key domain')
            return sum([await depth_of(connection, stream) for stream in streams])
        except Refused as error:
            raise SinkUnavailable(str(error), unknown=False) from None
