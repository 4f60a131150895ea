"""Transactional producers, and the look-up of the messages that earlier claims committed."""

from collections.abc import Callable, Collection
from typing import Any, Final
from uuid import UUID

from confluent_kafka import KafkaError, KafkaException

from sinks.base import ARRIVED, Defer, Delivered, SinkUnavailable
from sinks.kafka.batch_state import BatchState
from sinks.kafka.claim_log import ClaimLog
from sinks.kafka.client import Deadline, KafkaClient
from sinks.kafka.commit_record import NOTHING_SENT, CommitRecord, identity_of
from sinks.kafka.errors import as_outage, describe, error_of, log
from sinks.kafka.options import shorten_transactions
from sinks.kafka.topics import Admin

FINISH_S: Final = 1.0
"""Seconds that `TransactionSession.end` waits for an open transaction to abort or commit."""
MAX_CACHED: Final = 10_000
LOOKUP_SHARE: Final = 0.5
"""The fraction of a send's remaining time that looking up earlier claims may take. The rest is kept for sending."""
_NO_COORDINATOR: Final = (
    "the transaction coordinator did not answer; with fewer than three brokers, the usual cause is the broker setting "
    "transaction.state.log.replication.factor or transaction.state.log.min.isr: run relay doctor"
)


class CommitInDoubt(SinkUnavailable):
    """A transaction's commit failed without a clear refusal, as in a time-out, so it may or may not be committed."""


class TransactionSession:
    """A transactional producer that has taken over an identity: Kafka has ended the identity's open transaction and
    fenced its previous producer.

    `options` are those of the sink's producers; their transaction timeout is lowered if the broker refuses it. With
    `alone`, each record gets a record batch of its own. Nothing here calls `send_offsets_to_transaction`, which may
    block for ever (librdkafka issues 5456 and 5511).

    Raises `SinkUnavailable` if no broker responds, and `KafkaException` if `init_transactions` fails.
    """

    def __init__(
        self, sink: str, options: dict[str, Any], identity: bytes, deadline: Deadline, *, alone: bool = False
    ) -> None:
        self._finish: Callable[[float], None] | None = None
        """The producer method that ends the open transaction (abort or commit); None if no transaction is open."""
        name = f"outbox-relay.{sink}.{identity.hex()}"
        while True:
            self.client = KafkaClient({**options, "transactional.id": name}, alone=alone)
            try:
                self.client.connect(deadline)
                self.client.producer.init_transactions(deadline.left)
                return
            except BaseException as error:
                self.client.discard()
                if isinstance(error, KafkaException) and error_of(error).name() == "_TIMED_OUT":
                    raise KafkaException(KafkaError(error_of(error).code(), _NO_COORDINATOR)) from error
                if not (isinstance(error, KafkaException) and shorten_transactions(options, error_of(error))):
                    raise

    def begin(self) -> None:
        self.client.producer.begin_transaction()
        self._finish = self.client.producer.abort_transaction

    def commit(self, deadline: Deadline) -> None:
        """Commit what was sent since `begin`. Raises `CommitInDoubt` if the result is unknown, and `KafkaException` if
        the transaction is certainly not committed and must be aborted.
        """
        try:
            self.client.producer.commit_transaction(deadline.left)
        except KafkaException as error:
            if error_of(error).txn_requires_abort():
                raise
            self._finish = self.client.producer.commit_transaction  # Calling it again resumes the commit.
            raise CommitInDoubt(f"commit: {describe(error_of(error))}", unknown=True) from error
        self._finish = None

    def end(self) -> None:
        """Discard the producer. First abort an open transaction, or resume a commit that is in doubt, for at most
        `FINISH_S` seconds. A failure of that is only logged.

        This happens even after the send's deadline: an open transaction blocks read_committed consumers, and a relay
        that is stopping never comes back to end it.
        """
        if self._finish is not None:
            try:
                self._finish(FINISH_S)
            except KafkaException as error:
                # Kafka ends the transaction when the identity is taken over, or after transaction.timeout.ms.
                log.info("transaction was not ended: %s", describe(error_of(error)), code="kafka_transaction_open")
        self.client.discard()


class ClaimHistory:
    """Finds out which messages a claim has already committed to Kafka, and caches these commit records.

    It does so for the sender's own claims, and for earlier claims of the same messages, which it also revokes.
    `take_over` opens a transactional producer for a sender identity, which fences that identity's previous producer.
    """

    def __init__(
        self,
        admin: Admin,
        claim_log: ClaimLog,
        take_over: Callable[[bytes, Deadline], TransactionSession],
    ) -> None:
        self._admin = admin
        self._claim_log = claim_log
        self._take_over = take_over
        self._cache: dict[UUID, CommitRecord] = {}
        """The cached commit records: those of this session's claims, and final ones of other claims."""

    def remember(self, token: UUID, record: CommitRecord) -> None:
        if len(self._cache) >= MAX_CACHED:
            del self._cache[next(iter(self._cache))]
        self._cache[token] = record

    def session_ended(self) -> None:
        """Drop the cached commit records that can still change. Call it when the sender's transactional producer is
        discarded: from then on it would not notice another sender revoking those claims.
        """
        self._cache = {token: record for token, record in self._cache.items() if record.final}

    def knows(self, token: UUID) -> bool:
        return token in self._cache

    def own(self, token: UUID, deadline: Deadline) -> CommitRecord:
        """Return the commit record of one of this sender's claims, from the cache or the claim log; `NOTHING_SENT` if
        it has none. Raises `SinkUnavailable` if the claim log cannot be read.
        """
        if token not in self._cache:
            self.remember(token, self._find(token, deadline))
        return self._cache[token]

    def decide_earlier(self, state: BatchState) -> None:
        """Revoke the earlier claims (`prior_tokens`) of the batch's messages, and set outcomes by what they committed.

        A message that an earlier claim committed is set to `ARRIVED`, so it is not sent again. A message whose earlier
        claims cannot be looked up is deferred. Raises `SinkUnavailable` if no broker responds.
        """
        # Include rejected messages, because an earlier claim may have sent a message whose record cannot be built now.
        unsent_positions = [
            position for position, outcome in enumerate(state.outcomes) if not isinstance(outcome, (Delivered, Defer))
        ]
        tokens = {token for position in unsent_positions for token in state.messages[position].prior_tokens}
        if not tokens:
            return
        commit_records = {token: self._cache[token] for token in tokens if token in self._cache}
        last_error = None
        try:
            if uncached_tokens := tokens - commit_records.keys():
                self._look_up(commit_records, uncached_tokens, state)
        except SinkUnavailable as error:
            last_error = error.reason
            self._admin.ping(state.deadline)
        for position in unsent_positions:
            message = state.messages[position]
            if any(commit_records[token].sent(message.id) for token in message.prior_tokens if token in commit_records):
                state.outcomes[position] = ARRIVED
            elif any(token not in commit_records for token in message.prior_tokens):
                reason = f"it is not known whether an earlier attempt arrived: {last_error}"
                state.outcomes[position] = Defer(reason, self._claim_log.topic)

    def _look_up(self, commit_records: dict[UUID, CommitRecord], tokens: Collection[UUID], state: BatchState) -> None:
        """Add the commit record of each token to `commit_records` and the cache, after revoking the claims that another
        sender could still continue. Raises `SinkUnavailable` on failure; `commit_records` then keeps the records so
        far.
        """
        deadline = state.deadline.part(LOOKUP_SHARE)
        with as_outage():
            self._claim_log.prepare(deadline)
            # Do not wait for open transactions. They may belong to these claims, which are revoked only below.
            records = self._claim_log.find(tokens, deadline, wait=False)
            for token in tokens:
                record = records.get(token, NOTHING_SENT)
                if not record.final and identity_of(token) == identity_of(state.batch.token):
                    # The claim is this sender's own, so opening the session has already ended its open transaction.
                    record = self._find(token, deadline)
                elif not record.final:
                    record = self._revoke(token, state.now_ms, deadline)
                commit_records[token] = record
                self.remember(token, record)

    def _revoke(self, token: UUID, now_ms: int, deadline: Deadline) -> CommitRecord:
        """Revoke a claim: fence its sender, and commit its commit record again with `closed` set. Return that record.

        Nothing is written if the record is already final, or was lost with its topic; a lost one counts as nothing
        sent. `now_ms` is the new record's timestamp.
        """
        claim_log = self._claim_log
        session = self._take_over(identity_of(token), deadline)
        try:
            if claim_log.forgotten(token):
                template = "topic %s no longer has the record of claim %s: its messages may arrive twice"
                log.warning(template, claim_log.topic, token, code="kafka_claim_forgotten")
                return NOTHING_SENT.close()
            commit_record = self._find(token, deadline)
            if commit_record.final:
                return commit_record
            session.begin()
            record = claim_log.record(token, commit_record.close(), now_ms)
            (report,) = session.client.deliver([record], deadline, together=True)
            claim_log.check(report)
            if report is not None:
                raise SinkUnavailable(f"claim {token} could not be closed in time", unknown=False)
            session.commit(deadline)
            return commit_record.close()
        finally:
            session.end()

    def _find(self, token: UUID, deadline: Deadline) -> CommitRecord:
        return self._claim_log.find([token], deadline).get(token, NOTHING_SENT)
