"""Confirms that a consumer is still a member of its group.

Kafka gives the partitions of an expelled member to another one, which would run the same jobs. So a consumer's leases
are renewed only by a *proof*: a response from Kafka which shows that it was still a member when it sent the request.

librdkafka does not expose the responses to its heartbeats. But Kafka accepts a commit only from a member, so a
successful commit is the usual proof.

In the classic protocol, no commit is answered while a member waits for the others to join a rebalance. If one of them
has died, that takes a whole session. Kafka does not expel a member during this wait. The proof is then that Kafka lists
the group as rebalancing, over another connection. The group's description would also name the members, but librdkafka
aborts the process if the coordinator's connection fails during that request.
"""

import math
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final

from confluent_kafka import Consumer, ConsumerGroupState, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from sinks.contract.sources import BrokerLease
from sinks.kafka.errors import error_of, library_log

SHORTEST_SESSION_S: Final = 6.0
"""The default of the broker's `group.min.session.timeout.ms`."""
BROKER_SESSION_S: Final = 45.0
"""The default of the broker's `group.consumer.session.timeout.ms`."""
HEARTBEAT_SHARE: Final = 1 / 6
"""The fraction of the session timeout that is allowed for the heartbeat interval. Kafka's default is a ninth."""
PROOFS_PER_LEASE: Final = 6
"""The minimum number of commits per lease period, even if no offset has changed."""
LISTING_INTERVAL_S: Final = 0.25

_REBALANCING: Final = {ConsumerGroupState.PREPARING_REBALANCING, ConsumerGroupState.COMPLETING_REBALANCING}


def is_classic(options: Mapping[str, Any]) -> bool:
    return bool(options.get("group.protocol", "classic") == "classic")


def lease_s_of(options: Mapping[str, Any], requested_s: float) -> float:
    """Return the seconds for which a proof is valid. In the classic protocol, this is also the session timeout."""
    requested_s = max(requested_s, SHORTEST_SESSION_S)
    if is_classic(options):
        return min(float(options.get("session.timeout.ms", 1000 * requested_s)) / 1000, 1800)
    # In the newer protocol, the broker chooses the timeout. The timeout runs from the last heartbeat, which precedes
    # the last commit, so subtract one heartbeat interval.
    return min(requested_s, BROKER_SESSION_S) * (1 - HEARTBEAT_SHARE)


class Membership:
    """One client of a group, whose commits never block. Its callbacks run while its `consumer` is polled.

    Args:
        options: the consumer's librdkafka options.
        admin_options: the options with which an admin client connects.
        on_proof: called with the `time.monotonic()` until which no other member can own this member's partitions.
        on_refusal: called with a partition whose commit has failed, and the error.
    """

    def __init__(
        self,
        options: Mapping[str, Any],
        admin_options: Mapping[str, Any],
        lease_s: float,
        on_proof: Callable[[float], None],
        on_refusal: Callable[[TopicPartition, Any], None],
    ) -> None:
        self._group = options["group.id"]
        self._admin_options = admin_options
        self._lease_s = lease_s
        self._on_proof = on_proof
        self._on_refusal = on_refusal
        self.consumer: Any = Consumer({**options, "on_commit": self._on_commit}, logger=library_log)
        self.pending_commits = 0
        """The number of commits that Kafka has not answered yet."""
        self._sent_at = 0.0
        """A `time.monotonic()` from before the oldest pending commit was sent."""
        self._proved_at = -math.inf
        self._has_left = False
        self._admin: AdminClient | None = None
        self._listing: Future[Any] | None = None
        self._listed_at = -math.inf

    @property
    def needs_proof(self) -> bool:
        return time.monotonic() > self._proved_at + self._lease_s / PROOFS_PER_LEASE

    def commit(self, offsets: list[TopicPartition]) -> None:
        if not self.pending_commits:
            self._sent_at = time.monotonic()
        self.pending_commits += 1
        try:
            self.consumer.commit(offsets=offsets, asynchronous=True)
        except KafkaException as error:
            self._on_commit(error_of(error), offsets)

    def watch_rebalance(self) -> None:
        """If a proof by commit is overdue, ask Kafka whether the group is rebalancing. Does not block."""
        if self._listing is not None and self._listing.done():
            with suppress(KafkaException):
                groups = self._listing.result().valid
                if any(group.group_id == self._group and group.state in _REBALANCING for group in groups):
                    self._prove(self._listed_at)
            self._listing = None
        now = time.monotonic()
        has_been_member = self._proved_at > -math.inf
        is_overdue = has_been_member and now > self._proved_at + 2 * self._lease_s / PROOFS_PER_LEASE
        may_ask = self._listing is None and now > self._listed_at + LISTING_INTERVAL_S
        if is_overdue and may_ask and is_classic(self._admin_options):
            self._listed_at = now
            with suppress(KafkaException):
                if self._admin is None:
                    self._admin = AdminClient({**self._admin_options, "log_level": 2}, logger=library_log)
                self._admin.poll(0)  # With OAUTHBEARER this fetches the token.
                self._listing = self._admin.list_consumer_groups(states=_REBALANCING, request_timeout=self._lease_s / 2)

    def leave(self, wait_s: float) -> None:
        """Close the client in a thread, because closing waits for pending commits, which is slow without a broker."""
        self._has_left = True
        thread = threading.Thread(target=self._close, name="kafka source", daemon=True)
        thread.start()
        thread.join(wait_s)

    def _close(self) -> None:
        with suppress(KafkaException):
            self._serve_callbacks()
        with suppress(KafkaException):
            self.consumer.close()
        if self._listing is not None:
            wait([self._listing])
        self._admin = None

    def _serve_callbacks(self) -> None:
        """Run the callback of a rebalance that has begun since the last poll.

        `close` would run it too, and then a second one for its own revocation. librdkafka can end the membership
        between the two. The second then waits for an answer for ever, and holds the GIL, which freezes the process.
        """
        while (event := self.consumer.poll(0)) is not None:
            if not event.error():
                break

    def _on_commit(self, error: Any, partitions: list[TopicPartition]) -> None:
        if self._has_left:
            return
        self.pending_commits -= 1
        failed_partitions = [partition for partition in partitions if error or partition.error]
        for partition in failed_partitions:
            self._on_refusal(partition, error or partition.error)
        if len(failed_partitions) < len(partitions):
            self._prove(self._sent_at)

    def _prove(self, sent_at: float) -> None:
        self._proved_at = max(self._proved_at, sent_at)
        self._on_proof(self._proved_at + BrokerLease.SHARE * self._lease_s)
