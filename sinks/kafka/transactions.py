"""Sends in transactions, so that read_committed consumers see each message once.

Each sender has an identity, which is part of its claims' tokens (`commit_record`) and of its transactional id. With the
messages of a claim, it commits a record that lists which of them were sent (`claim_log`). A send has three steps:

1. Read the commit record of the claim's own token. The messages in it are delivered. If it is closed, stop.
2. For each prior token of the messages whose record is not final, take over its identity: Kafka ends that identity's
   open transaction and fences its sender. Read the record again, and close it. The messages in it are delivered
   (`session`).
3. Send the remaining messages and the commit record in one transaction.

If a commit gets no response, its result is unknown. The sender then takes over its own identity again before it sends
anything else, and reads the commit record.
"""

import time
from functools import partial
from typing import Final
from uuid import UUID

from confluent_kafka import KafkaException

from sinks.base import DELIVERED, ClaimRevoked, Delivered, Reject, SinkUnavailable
from sinks.kafka.batch_state import BatchState
from sinks.kafka.claim_log import ClaimLog
from sinks.kafka.classifier import ReportClassifier
from sinks.kafka.client import Deadline
from sinks.kafka.commit_record import NOTHING_SENT, TokenMaker, identity_of
from sinks.kafka.errors import ErrorClass, as_outage, describe, error_class, error_of
from sinks.kafka.session import ClaimHistory, CommitInDoubt, TransactionSession

MAX_STALLED_TRANSACTIONS: Final = 3
"""The number of consecutive transactions without progress after which `send` leaves the rest to a later send."""
POSITION_REFRESH_S: Final = 60.0
"""Seconds between look-ups of the claim log's end offset, which new tokens carry as their starting position."""


class TransactionalSender:
    """Sends batches in Kafka transactions, so that read_committed consumers see each message once.

    `sink` is the sink's name, which is part of every transactional id. `topic` is the claim log's topic.
    """

    def __init__(self, classifier: ReportClassifier, sink: str, topic: str) -> None:
        self._classifier = classifier
        self._take_over = partial(TransactionSession, sink, classifier.options)
        self._tokens = TokenMaker()
        self._claim_log = ClaimLog(classifier.admin, classifier.options, topic)
        self._history = ClaimHistory(classifier.admin, self._claim_log, self._take_over)
        self._refresh_at = 0.0
        self._session: TransactionSession | None = None
        self._session_key: tuple[object, ...] = ()

    def new_token(self) -> UUID:
        token = self._tokens.new_token()
        if self._session is not None:
            # The token is unused, and revoking it would fence this session, so it needs no look-up.
            self._history.remember(token, NOTHING_SENT)
        return token

    def open(self, deadline: Deadline) -> None:
        """Start the transactional producer, and find the end of the claim log, whose topic is created if it is missing.
        Raises `SinkUnavailable` if either fails.
        """
        with as_outage():
            self._ensure_session(self._tokens.identity, alone=False, deadline=deadline)
        self._refresh_position(deadline)

    def close(self) -> None:
        """Discard the transactional producer, after trying to abort an open transaction or finish a commit in doubt."""
        if self._session is not None:
            self._session.end()
        self._session = None
        self._history.session_ended()

    def send(self, state: BatchState) -> None:
        """Commit the messages that no claim has committed yet, and set every outcome in `state`, unless the claim was
        lost.

        Raises `SinkUnavailable` if Kafka fails, with `unknown` if anything may be committed, and `ClaimRevoked` if
        another sender has revoked the claim.
        """
        try:
            with as_outage():
                reason = self._send(state)
        except SinkUnavailable as error:
            self.close()
            raise SinkUnavailable(error.reason, unknown=error.unknown or DELIVERED in state.outcomes) from error
        self._classifier.conclude(state, reason, unknown=False)

    def _send(self, state: BatchState) -> str:
        """Look up earlier claims, then run transactions until every message has an outcome, time is up, or they keep
        failing. Return the reason text for any messages that are left without an outcome.
        """
        if self._classifier.topics.defer_unavailable(state, self._prepare_session(state).client):
            self.close()
        self._history.decide_earlier(state)
        if state.batch.withdrawn:
            _reject_withdrawn(state)
        self._classifier.reject_oversized(state)
        reason = "no answer in time"
        stall_count = 0
        commit_in_doubt: CommitInDoubt | None = None
        while True:
            wave = state.wave()
            if not wave.positions or state.deadline.over or stall_count >= MAX_STALLED_TRANSACTIONS:
                break
            progress_before = state.progress()
            try:
                session = self._prepare_session(state, alone=wave.alone)
                commit_in_doubt = None
                self._transact(session, state)
            except CommitInDoubt as error:
                commit_in_doubt = error
                self.close()
            except KafkaException as error:
                reason = describe(error_of(error))
                self.close()
                if error_class(error_of(error)) is not ErrorClass.PRODUCER:
                    break
            except SinkUnavailable as error:
                raise commit_in_doubt or error from error
            if state.progress() == progress_before and commit_in_doubt is None:
                # One denied topic ends the transaction, and librdkafka does not say which.
                self._classifier.topics.defer_denied(state)
            stall_count = stall_count + 1 if state.progress() == progress_before else 0
        if commit_in_doubt is not None:
            raise commit_in_doubt
        return reason

    def _prepare_session(self, state: BatchState, *, alone: bool = False) -> TransactionSession:
        """Return the transactional producer for the batch's token, and set the messages that this token has already
        committed to delivered. It begins no transaction.

        With `alone`, the producer gives each record its own record batch. Raises `ClaimRevoked` if another sender has
        revoked the claim, and `SinkUnavailable` if the claim log is unreadable or was replaced.
        """
        token = state.batch.token
        deadline = state.deadline
        session = self._ensure_session(identity_of(token), alone=alone, deadline=deadline)
        if not self._history.knows(token) or time.monotonic() >= self._refresh_at:
            self._refresh_position(deadline)
        if self._claim_log.forgotten(token):
            # Do not raise `ClaimRevoked`, because a lost claim counts as an attempt, and this claim may still be valid.
            reason = f"topic {self._claim_log.topic} was replaced, so it cannot hold the record of claim {token}"
            raise SinkUnavailable(reason, unknown=not self._history.knows(token))
        commit_record = self._history.own(token, deadline)
        if commit_record.closed:
            raise ClaimRevoked(f"claim {token} is revoked: a later claim holds its messages")
        if commit_record != NOTHING_SENT:
            # Override other outcomes too. A committed message may have been rejected or deferred in this send, because
            # its schema has since changed or become unavailable.
            unsent_positions = [
                position for position, outcome in enumerate(state.outcomes) if not isinstance(outcome, Delivered)
            ]
            state.outcomes.delivered(
                position for position in unsent_positions if commit_record.sent(state.messages[position].id)
            )
        return session

    def _refresh_position(self, deadline: Deadline) -> None:
        """Look up the claim log's end, so that new tokens point to it."""
        self._claim_log.prepare(deadline)
        self._tokens.move(self._claim_log.write_position(self._tokens.position, deadline))
        self._refresh_at = time.monotonic() + POSITION_REFRESH_S

    def _transact(self, session: TransactionSession, state: BatchState) -> None:
        """Send the next wave and its commit record in one transaction, commit, and set those messages to delivered.

        If a record fails or time is up, abort, discard the producer, and set only the outcomes of messages that this
        send will not retry. Errors of the commit, such as `CommitInDoubt`, and of the claim log are raised.
        """
        wave = state.wave()
        commit_record = state.committed_with(wave.positions)
        records = [state.record(position) for position in wave.positions]
        session.begin()
        records.append(self._claim_log.record(state.batch.token, commit_record, state.now_ms))
        *reports, log_report = session.client.deliver(records, state.deadline, together=True)
        acked_positions = self._classifier.classify(state, wave, reports)
        self._claim_log.check(log_report)
        if len(acked_positions) < len(wave.positions) or log_report is not None or state.deadline.over:
            self._classifier.check_producer(state, session.client)
            # After an abort librdkafka finds gaps in its sequence numbers, so use a new producer.
            self.close()
            return
        session.commit(state.deadline)
        self._history.remember(state.batch.token, commit_record)
        state.outcomes.delivered(acked_positions)

    def _ensure_session(self, identity: bytes, *, alone: bool, deadline: Deadline) -> TransactionSession:
        session_key = (identity, alone, self._classifier.options["batch.size"])
        if self._session is None or self._session_key != session_key:
            self.close()
            self._session = self._take_over(identity, deadline, alone=alone)
            self._session_key = session_key
        return self._session


def _reject_withdrawn(state: BatchState) -> None:
    """Reject each withdrawn message that has no outcome yet."""
    for position in state.outcomes.undecided():
        if state.messages[position].id in state.batch.withdrawn:
            state.outcomes[position] = Reject("given up")
