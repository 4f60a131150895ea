"""Reads the state of consumer groups: their members, their commits and their type."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from typing import Any, Final, NamedTuple

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from sinks.base import SinkUnavailable

Partition = tuple[str, int]
"""A topic, and the id of one of its partitions."""

GROUPS_AT_ONCE: Final = 8
"""The most groups whose commits are read at the same time. Each needs connections of its own."""
TYPE_TIMEOUT_S: Final = 3.0
"""The seconds in which brokers must list their groups. The request also waits for a broker that is down."""


class Commit(NamedTuple):
    """A group's committed offset in one partition."""

    offset: int
    has_epoch: bool
    """True if it names the leader epoch of a record. Most consumers do that, and Kafka's tool for resets does not."""


class Group(NamedTuple):
    """A consumer group, as its coordinator has it now."""

    commits: dict[Partition, Commit]
    members: list[str]
    """The sorted ids of its members. A consumer gets a new id when it restarts."""
    assigned: set[Partition]


class GroupReader:
    """Requests of `timeout` seconds each. The methods raise `KafkaException` and `SinkUnavailable`.

    `consumer` opens a consumer with a group's id, which does not join that group.
    """

    def __init__(
        self, admin: AdminClient, consumer: Callable[[str], AbstractContextManager[Consumer]], timeout: float
    ) -> None:
        self._admin, self._consumer, self._timeout = admin, consumer, timeout

    def names(self) -> list[str]:
        """Return the names of all consumer groups that the user may describe. Share groups are not among them."""
        listed = self._admin.list_consumer_groups(request_timeout=self._timeout).result()
        if listed.errors:
            raise SinkUnavailable(f"consumer groups cannot be listed: {listed.errors[0]}", unknown=False)
        return sorted(group.group_id for group in listed.valid)

    def groups(self, named: Sequence[str], partitions: Collection[Partition]) -> dict[str, Group]:
        """Return the `named` groups, or else all of them, with their commits in these partitions.

        Only commands may call this. librdkafka can abort the process if a coordinator's connection fails during the
        description, and no other request names the members in both of Kafka's group protocols.
        """
        names, found = list(dict.fromkeys(named)) or self.names(), {}
        with ThreadPoolExecutor(GROUPS_AT_ONCE) as pool:
            commits = dict(zip(names, pool.map(lambda name: self._commits(name, partitions), names), strict=True))
        # After the commits, so that a member which is still there has been there for them.
        described = self._admin.describe_consumer_groups(names, request_timeout=self._timeout) if names else {}
        for name, answer in described.items():
            # Kafka refuses to describe a group that reads a topic which this user must not see.
            members = [] if answer.exception() and not named else answer.result().members
            assigned = {(one.topic, one.partition) for member in members for one in member.assignment.topic_partitions}
            found[name] = Group(commits[name], sorted(member.member_id for member in members), assigned)
        return found

    def _commits(self, name: str, partitions: Collection[Partition]) -> dict[Partition, Commit]:
        if not partitions:
            return {}
        # The admin client's request for a group's offsets crashes the process if the coordinator has just moved.
        with self._consumer(name) as consumer:
            found = consumer.committed([TopicPartition(*where) for where in partitions], self._timeout)
        if error := next((one.error for one in found if one.error is not None), None):
            raise KafkaException(error)
        return {
            (one.topic, one.partition): Commit(one.offset, one.leader_epoch is not None)
            for one in found
            if one.offset >= 0
        }

    def partitions(self, is_wanted: Callable[[str], object]) -> dict[Partition, bool]:
        """Return the partitions of the wanted topics, each with True if it has a leader."""
        topics = self._admin.list_topics(timeout=self._timeout).topics
        wanted = {name: topic.partitions for name, topic in topics.items() if is_wanted(name)}
        return {(name, number): found[number].leader >= 0 for name, found in wanted.items() for number in found}

    def ranges(self, partitions: Sequence[Partition]) -> dict[Partition, tuple[int, int]]:
        """Return each partition's first offset, and its end offset."""
        if not partitions:
            return {}
        specs = OffsetSpec.earliest(), OffsetSpec.latest()  # type: ignore[no-untyped-call]
        firsts, ends = (self._offsets(partitions, spec) for spec in specs)
        return {where: (firsts[where], ends[where]) for where in partitions}

    def _offsets(self, partitions: Sequence[Partition], spec: Any) -> dict[Partition, int]:
        asked = {TopicPartition(*where): spec for where in partitions}
        answers = self._admin.list_offsets(asked, request_timeout=self._timeout)
        return {(where.topic, where.partition): answer.result().offset for where, answer in answers.items()}

    def refuse_share_group(self, name: str) -> None:
        """Raise `SinkUnavailable` if this group, which has no commits, is a share group.

        librdkafka cannot read a share group's offsets, and leaves it out of the list of consumer groups. Only the
        oldest version of the request for the list of groups shows that it does exist.
        """
        timeout = min(self._timeout, TYPE_TIMEOUT_S)
        # Brokers that lack these requests have no share groups. A later client may lack the deprecated method.
        with suppress(KafkaException, AttributeError), warnings.catch_warnings():
            warnings.filterwarnings("ignore", "list_groups", DeprecationWarning)
            # That version calls each group dead that does not use the classic protocol.
            if not any(group.state == "Dead" for group in self._admin.list_groups(name, timeout=timeout)):
                return
            listed = self._admin.list_consumer_groups(request_timeout=timeout).result()
            if not (listed.errors or any(group.group_id == name for group in listed.valid)):
                raise SinkUnavailable(
                    f'"{name}" is a share group, whose offsets the Kafka client cannot read. Take it out of '
                    "consumer_groups. With no other group, use a rate and no window, and ramp --without consumers",
                    unknown=False,
                )
