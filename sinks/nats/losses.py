"""Holds back the messages that a stream would acknowledge and delete unread.

A stream with interest retention deletes a message that has no consumer. That stream and a work queue store only unread
messages, so a size limit with the discard policy `old` deletes unread messages too. The policy alone decides, because
other publishers can fill the stream at any time.

The check comes before publishing, because the stream remembers the id of a message that it has deleted, and would take
a second copy for a duplicate.
"""

import asyncio
import re
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from sinks.base import Defer, SinkConfig
from sinks.nats.connection import NatsConnection, Refused
from sinks.nats.options import NatsOptions
from sinks.nats.publications import Publication
from sinks.nats.streams import consumers_of, filters_of, stream_info, streams_of
from sinks.nats.subjects import any_of
from sinks.shared.pipelined.connection import Transfer
from sinks.shared.pipelined.options import Address

SHORTEST_INTERVAL_S: Final = 1.0
LONGEST_INTERVAL_S: Final = 30.0
TIME_SHARE: Final = 0.02
"""The share of a sender's time that reading the streams may take, within those two intervals."""
DENIAL_INTERVAL_S: Final = 300.0
"""Seconds until a denied request is repeated. The server logs each one."""
_NO_CONSUMER: Final = (
    'stream "{}" has interest retention and no consumer for this subject, so it would drop the message; create a '
    "consumer, or give the sink allow_loss = true"
)
_DISCARDS: Final = (
    'stream "{}" deletes unread messages when it is full; give it the discard policy new, or give the sink '
    "allow_loss = true"
)


class LossyStream(NamedTuple):
    """A stream that may delete unread messages."""

    reason: str
    stored: re.Pattern[str]
    """Matches the stream's subjects."""
    wanted: re.Pattern[str]
    """Matches the subjects that are safe to publish to."""

    def drops(self, subject: str) -> bool:
        return bool(self.stored.fullmatch(subject)) and not self.wanted.fullmatch(subject)


class LossCheckingConnection(NatsConnection):
    """A connection that reads the streams of the wildcard subject `pattern` now and then, as far as its user may."""

    def __init__(self, config: SinkConfig[NatsOptions], address: Address, pattern: str) -> None:
        super().__init__(config, address)
        self._pattern = pattern
        self._streams: dict[str, LossyStream] = {}
        self._read_again_at = 0.0
        self._may_list_consumers_at = 0.0

    async def publish(self, wave: Sequence[Publication], transfer: Transfer) -> None:
        if time.monotonic() >= self._read_again_at:
            await self._refresh()
            if not transfer.may_publish():
                return
        for stream in self._streams.values():
            wave = _without_dropped(wave, stream, transfer)
        await super().publish(wave, transfer)

    async def _refresh(self) -> None:
        """Read the streams again. What gets no answer stays as it was known."""
        started_at = time.monotonic()
        is_denied = False
        try:
            async with asyncio.timeout(self._config.send_timeout / 5):
                names = await streams_of(self, self._pattern)
                self._streams = {name: stream for name, stream in self._streams.items() if name in names}
                are_allowed = await asyncio.gather(*map(self._read_stream, names))
                is_denied = bool(names) and not any(are_allowed)
        except TimeoutError:
            pass
        except Refused as error:
            is_denied = error.denied
        now = time.monotonic()
        interval_s = min(max((now - started_at) / TIME_SHARE, SHORTEST_INTERVAL_S), LONGEST_INTERVAL_S)
        if is_denied:
            self._streams = {}
            interval_s = DENIAL_INTERVAL_S
        self._read_again_at = now + interval_s

    async def _read_stream(self, name: str) -> bool:
        """Update what is known of one stream. Return False if the user may not read it."""
        try:
            info = await stream_info(self, name)
        except Refused as error:
            if error.denied:
                self._streams.pop(name, None)
            return not error.denied
        config = info["config"]
        stored = any_of(config.get("subjects") or ())
        if discards_unread(config) and not self._config.has_window:
            self._streams[name] = LossyStream(_DISCARDS.format(name), stored, any_of(()))
        elif config["retention"] == "interest":
            wanted = any_of(await self._wanted_subjects(info))
            self._streams[name] = LossyStream(_NO_CONSUMER.format(name), stored, wanted)
        else:
            self._streams.pop(name, None)
        return True

    async def _wanted_subjects(self, info: Mapping[str, Any]) -> list[str]:
        """Return the filters of a stream's consumers; `>` if there are consumers whose filters are unknown."""
        consumer_count = info["state"]["consumer_count"]
        if not consumer_count:
            return []
        # After a transform, the filters apply to other subjects than those that the sink publishes to.
        if info["config"].get("subject_transform") or time.monotonic() < self._may_list_consumers_at:
            return [">"]
        try:
            consumers = await consumers_of(self, info["config"]["name"])
        except Refused as error:
            if error.denied:
                self._may_list_consumers_at = time.monotonic() + DENIAL_INTERVAL_S
            return [">"]
        if len(consumers) < consumer_count:  # A cluster leaves out the consumers that have no leader.
            return [">"]
        return [subject or ">" for consumer in consumers for subject in filters_of(consumer)]


def size_limits(config: Mapping[str, Any]) -> dict[str, int]:
    """Return the size limits that a stream has, each by the name of the field in the stream's state that it limits."""
    limits = {"messages": config["max_msgs"], "bytes": config["max_bytes"]}
    return {name: limit for name, limit in limits.items() if limit > 0}


def discards_oldest(config: Mapping[str, Any]) -> bool:
    """Return whether a stream can be full, and then deletes its oldest messages."""
    return config["discard"] == "old" and bool(size_limits(config))


def discards_unread(config: Mapping[str, Any]) -> bool:
    """Return whether a stream stores only unread messages, and deletes the oldest when it is full."""
    return discards_oldest(config) and config["retention"] != "limits"


def _without_dropped(wave: Sequence[Publication], stream: LossyStream, transfer: Transfer) -> Sequence[Publication]:
    """Defer the messages that `stream` would drop, and return the others."""
    dropped_subjects = set(filter(stream.drops, {message.destination for message in wave}))
    if not dropped_subjects:
        return wave
    for message in wave:
        if message.destination in dropped_subjects:
            transfer.answered(message, Defer(stream.reason, message.destination))
    return [message for message in wave if message.destination not in dropped_subjects]
