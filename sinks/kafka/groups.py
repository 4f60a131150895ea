"""Reads the state of consumer groups: their members, their commits and their type."""

import warnings
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from typing import Final, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from sinks.base import SinkUnavailable
from sinks.kafka.offsets import offsets_at

Partition = tuple[str, int]
"""A topic, and the id of one of its partitions."""

MAX_CONCURRENT_GROUPS: Final = 8
"""The maximum number of groups whose commits are read concurrently. Each group needs its own connections."""
TYPE_TIMEOUT_S: Final = 3.0
"""The timeout for listing groups, in seconds. It is short because the request also waits for brokers that are down."""


class Commit(NamedTuple):
    """A group's committed offset in one partition."""

    offset: int
    has_epoch: bool
    """True if the commit includes the leader epoch of a record. Most consumers do that, and Kafka's tool for resets
    does not.
    """


class Group(NamedTuple):
    """The current state of a consumer group, as its coordinator reports it."""

    commits: dict[Partition, Commit]
    members: list[str]
    """The sorted ids of its members. A consumer gets a new id when it restarts."""
    assigned: set[Partition]


class GroupReader:
    """Reads consumer groups, allowing `timeout` seconds per request. Raises `KafkaException` and `SinkUnavailable`.

    `consumer` opens a consumer with a group's id, or with the sink's own for None. It does not join that group.
    """

    def __init__(
        self, admin: AdminClient, consumer: Callable[[str | None], AbstractContextManager[Consumer]], timeout: float
    ) -> None:
        self._admin = admin
        self._consumer = consumer
        self._timeout = timeout

    def names(self) -> list[str]:
        """Return the names of all consumer groups that the user may describe. Share groups are not among them."""
        listing = self._admin.list_consumer_groups(request_timeout=self._timeout).result()
        if listing.errors:
            raise SinkUnavailable(f"consumer groups cannot be listed: {listing.errors[0]}", unknown=False)
        return sorted(group.group_id for group in listing.valid)

    def groups(self, group_names: Sequence[str], partitions: Collection[Partition]) -> dict[str, Group]:
        """Return the named groups, or all groups if none is named, with their commits in these partitions.

        Only CLI commands may call this method, never a running relay. librdkafka can abort the process if a
        coordinator's connection fails during the description, and no other request names the members in both of Kafka's
        group protocols.
        """
        names = list(dict.fromkeys(group_names)) or self.names()
        groups = {}
        with ThreadPoolExecutor(MAX_CONCURRENT_GROUPS) as pool:
            commits = dict(zip(names, pool.map(lambda name: self._commits(name, partitions), names), strict=True))
        # Read the members after the commits. A member that is still present was then also present for those commits.
        futures = self._admin.describe_consumer_groups(names, request_timeout=self._timeout) if names else {}
        for name, future in futures.items():
            # Kafka refuses to describe a group that reads a topic which this user must not see.
            # That is an error only if the group was named, in which case `result` raises it.
            ignores_error = future.exception() is not None and not group_names
            members = [] if ignores_error else future.result().members
            assigned = {
                (partition.topic, partition.partition)
                for member in members
                for partition in member.assignment.topic_partitions
            }
            groups[name] = Group(commits[name], sorted(member.member_id for member in members), assigned)
        return groups

    def _commits(self, name: str, partitions: Collection[Partition]) -> dict[Partition, Commit]:
        if not partitions:
            return {}
        # The admin client's request for a group's offsets crashes the process if the coordinator has just moved.
        with self._consumer(name) as consumer:
            commits = consumer.committed([TopicPartition(*partition) for partition in partitions], self._timeout)
        if error := next((commit.error for commit in commits if commit.error is not None), None):
            raise KafkaException(error)
        return {
            (commit.topic, commit.partition): Commit(commit.offset, commit.leader_epoch is not None)
            for commit in commits
            if commit.offset >= 0
        }

    def partitions(self, is_wanted: Callable[[str], object]) -> dict[Partition, bool]:
        """Return the partitions of the wanted topics, each with True if it has a leader."""
        topics = self._admin.list_topics(timeout=self._timeout).topics
        partitions_by_topic = {name: topic.partitions for name, topic in topics.items() if is_wanted(name)}
        return {
            (name, number): partitions[number].leader >= 0
            for name, partitions in partitions_by_topic.items()
            for number in partitions
        }

    def ranges(self, partitions: Sequence[Partition]) -> dict[Partition, tuple[int, int]]:
        """Return each partition's first offset, and its end offset."""
        if not partitions:
            return {}
        with self._consumer(None) as consumer:
            firsts = offsets_at(consumer, partitions, OFFSET_BEGINNING, self._timeout)
            ends = offsets_at(consumer, partitions, OFFSET_END, self._timeout)
        return {partition: (firsts[partition], ends[partition]) for partition in partitions}

    def refuse_share_group(self, name: str) -> None:
        """Raise `SinkUnavailable` if this group, which has no commits, is a share group.

        librdkafka cannot read a share group's offsets, and leaves it out of the list of consumer groups. Only the
        oldest version of the request for the list of groups shows that it does exist.
        """
        timeout = min(self._timeout, TYPE_TIMEOUT_S)
        # Brokers that lack these requests have no share groups. A later client may lack the deprecated method.
        with suppress(KafkaException, AttributeError), warnings.catch_warnings():
            warnings.filterwarnings("ignore", "list_groups", DeprecationWarning)
            # The oldest request version reports any group as dead that does not use the classic protocol.
            if not any(group.state == "Dead" for group in self._admin.list_groups(name, timeout=timeout)):
                return
            listing = self._admin.list_consumer_groups(request_timeout=timeout).result()
            if not (listing.errors or any(group.group_id == name for group in listing.valid)):
                raise SinkUnavailable(
                    f'"{name}" is a share group, whose offsets the Kafka client cannot read. Take it out of '
                    "consumer_groups. With no other group, use a rate and no window, and ramp --without consumers",
                    unknown=False,
                )
