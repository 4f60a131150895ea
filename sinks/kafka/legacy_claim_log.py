"""The claim log that relays of database schema 2 wrote. After an upgrade, their claims in doubt are looked up in it.

All sinks shared one topic. A token ends with its creation time in milliseconds since 1970, and none of its records has
an earlier timestamp. The sender's identity chose the partition. The records have the format of `commit_record`.
"""

from __future__ import annotations

import sys
from typing import Final
from uuid import UUID

from confluent_kafka import Consumer, TopicPartition

from sinks.base import SinkUnavailable
from sinks.kafka.claim_log import ClaimLog
from sinks.kafka.client import Deadline
from sinks.kafka.commit_record import VERSION, identity_of, log_position
from sinks.kafka.errors import describe, missing
from sinks.kafka.topics import TopicInfo

DEFAULT_TOPIC: Final = "outbox-relay.claims"
_CREATED_MS: Final = range(1_577_836_800_000, 4_102_444_800_000)
"""The plausible creation times of a legacy token, in milliseconds since 1970: the years 2020 to 2099."""
_LARGEST_OFFSET: Final = 1 << 32


def legacy_topic(claims_topic: str) -> str:
    """Return the claim log topic that relays of database schema 2 used. `claims_topic` is the sink's option as written:
    with `{sink}` in it, the result is `DEFAULT_TOPIC`, otherwise the option itself.
    """
    return DEFAULT_TOPIC if "{sink}" in claims_topic else claims_topic


def is_legacy(token: UUID, current_log: ClaimLog) -> bool:
    """Return True if a relay of database schema 2 made the token. `current_log` is the sink's claim log, after
    `prepare`.

    Old and new tokens are both UUIDs of version 8. An old one ends with a plausible time and, read in the new layout,
    names another topic or an offset that no claim log reaches. One old token in a million is mistaken for a new one.
    """
    if token.version != VERSION or _created_ms(token) not in _CREATED_MS:
        return False
    return current_log.forgotten(token) or log_position(token).offset >= _LARGEST_OFFSET


class LegacyClaimLog(ClaimLog):
    """The claim log that relays of database schema 2 wrote. Its topic is never created: if it is missing, the claims'
    commit records count as lost.
    """

    def prepare(self, deadline: Deadline) -> None:
        """Fetch the topic's metadata. Raises `SinkUnavailable` if the topic may exist but cannot be described."""
        description = self._admin.describe([self.topic], deadline)[self.topic]
        if not isinstance(description, TopicInfo) and not missing(description):
            raise SinkUnavailable(f"topic {self.topic}: {describe(description)}", unknown=False)
        self._topic_info = description if isinstance(description, TopicInfo) else None

    def forgotten(self, token: UUID) -> bool:
        return self._topic_info is None

    def _partition(self, token: UUID) -> int:
        return int.from_bytes(identity_of(token)[-4:]) % (self._topic_info.partitions if self._topic_info else 1)

    def _start_offset(
        self, consumer: Consumer, topic_partition: TopicPartition, tokens: list[UUID], deadline: Deadline
    ) -> int:
        query = TopicPartition(topic_partition.topic, topic_partition.partition, min(map(_created_ms, tokens)))
        (response,) = consumer.offsets_for_times([query], max(0.1, deadline.left))
        if response.error is not None:
            raise SinkUnavailable(f"topic {self.topic}: {describe(response.error)}", unknown=False)
        # A negative offset means that all records are older than the requested timestamp.
        return response.offset if response.offset >= 0 else sys.maxsize


def _created_ms(token: UUID) -> int:
    return int.from_bytes(token.bytes[10:])
