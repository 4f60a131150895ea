"""`Queue`, a worker's access to the messages of its sink, and the settle: one transaction that ends a claim and writes
its outcomes. The subclasses in `row_queue.py` and `shard_queue.py` differ in how they claim.

A claim does not modify its messages. So if an attempt does not count, the message needs no write, and becomes available
again when the claim ends.
"""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, LiteralString, NamedTuple
from uuid import NIL, UUID, uuid4

import psycopg
from psycopg.types.json import Jsonb

from relay.basics.statements import statement
from relay.claims.batch_size import BatchSizer
from relay.claims.claim import Claim, ClaimResult, LostClaim, Row, Settled, claim_of, result_of
from relay.claims.ctid import Ctids, Ids, lock_rows
from relay.claims.delivered import NO_SETTLE, settle_params
from relay.claims.large_messages import read
from relay.claims.outages.circuit import Circuit
from relay.claims.outages.destinations import Destinations
from relay.claims.outages.parking import unpark_overflow, write_destinations
from relay.claims.outages.searches import SAMPLE_WINDOW, Search, SearchHit
from relay.claims.outcomes import sanitize
from relay.claims.priority.chooser import PriorityChooser
from relay.claims.priority.shares import PRIORITIES, Share
from relay.claims.regrouping import columns_of
from relay.claims.rewrites import write_again
from relay.claims.settlement import UNCOUNTED_RETRY_S, Settlement, decide, failure_params
from relay.claims.sink_bounds import SinkBounds
from relay.claims.start_hint import StartHint
from relay.claims.stuck_keys import park_on_hold, unpark_keys, write_stuck_keys
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import SchemaMismatch
from sinks.base import Outcome
from sinks.receipts import Receipt, Receipts, digest
from sinks.runtime.scheduling.failure_classifier import FailureClassifier

UPKEEP_MESSAGES = 1024
"""The number of messages after which a worker advances its `SinkBounds` and the watermarks. These let its claims skip
deleted rows that vacuum has not removed yet.
"""
CLAIM_MESSAGES = 32
"""Each claim counts as this many further messages towards `UPKEEP_MESSAGES`."""


class UnfitSchema(NamedTuple):
    """A database schema that does not fit this release, so that a settle kept failing."""

    reason: str
    digest: str | None
    """A hash of that schema, to notice when it changes; None until it is read."""


class SharedState:
    """The state that the workers of one sink share in a process."""

    def __init__(self, settings: SinkSettings) -> None:
        self.settings = settings
        self.circuit = Circuit()
        self.could_open: bool | None = None
        """Whether the last try to open the sink has succeeded; None before the first."""
        self.destinations = Destinations()
        self.classifier = FailureClassifier()
        self.start_hint = StartHint()
        """The start of the next scan in an unordered sink."""
        self.watermarks = Watermarks(settings.name, settings.shards)
        """The start of each shard's next read. In an unordered sink, the start of its full scans."""
        self.mismatch: UnfitSchema | None = None
        """Set while no worker may claim, because the schema would refuse its settle."""
        self.source_problems: dict[object, str] = {}
        """For each fetcher that cannot read its broker, the reason."""
        self.source_is_drained: list[Callable[[], bool]] = []
        """For each fetcher, a function that asks the broker whether the group has acknowledged all messages."""
        self.passed_over: list[list[float]] = []
        """One list for each fetcher, with an entry for each message that the fetcher has left in the broker for other
        consumers. The entry is the `time.monotonic()` until which the broker hides that message.
        """
        self.last_settles: dict[float, float] = {}
        """The time of the last committed settle, by the start time of its server; both in seconds since 1970."""

    @property
    def unavailable(self) -> str | None:
        """The fault that stops the sink; None if there is none. A pause does not count.

        Faults are a schema mismatch, an open circuit, failing settles, all tried destinations being unavailable, and a
        broker that cannot be read.
        """
        mismatch = self.mismatch
        if mismatch is not None and mismatch.reason:
            return mismatch.reason
        delivery_error = self.circuit.reason or self.circuit.unsettled_reason or self.destinations.blocked
        return delivery_error or next(iter(list(self.source_problems.values())), None)


class _AlreadyEnded(Exception):
    """An earlier try of this settle has committed, though its response was lost.

    The current try writes no outcomes. Its transaction must still commit, because that commit waits for a synchronous
    standby to have the earlier one.
    """


class Queue(ABC):
    """Claims and settles the messages of one sink for one worker.

    Args:
        worker: the worker's name, which is stored with its claims.
        shared: the state shared with the sink's other workers in this process; None if there are none.

    Raises:
        DatabaseUnavailable: from any method that uses the database; try again later.
        RelayError: from the same methods, if an operator has to act.
    """

    def __init__(
        self, database: Database, settings: SinkSettings, worker: str, shared: SharedState | None = None
    ) -> None:
        self.shared = shared or SharedState(settings)
        self._database = database
        self._settings = settings
        self._worker = worker
        self._sizer = BatchSizer(settings.batch_messages, settings.batch_bytes)
        self._bounds = SinkBounds(database, settings.name)
        self._watermarks = self.shared.watermarks
        self._chooser = PriorityChooser(database, settings, self._bounds, self._watermarks)
        self._messages_until_upkeep = 0
        """The number of messages until the bounds are next advanced."""
        self.in_flight: dict[UUID, Claim] = {}
        """This worker's unsettled claims, by token. The worker may claim their shards again, and then skips their keys.
        """
        self._unconfirmed_token: UUID | None = None
        """The token of the last one-call settle. If its response is lost, there is no transaction id to ask about."""
        self._last_settle_try: tuple[UUID, str] | None = None
        """The claim token and the transaction id of the last try to end a claim."""
        self._settle_time_by_server: dict[float, float] = {}
        """The time of the last settle, by its server's start time. This time is used to detect that a failover has lost
        the settle.
        """
        self._has_history = settings.history is not None
        """True if `relay.sinks` gave the sink a history at the last settle."""

    @property
    def database(self) -> Database:
        """The queue's connection, for the worker's other statements."""
        return self._database

    @property
    def worker(self) -> str:
        return self._worker

    @property
    def can_claim_ahead(self) -> bool:
        """True if the next claim takes the oldest messages, so that a plain settle can make it in the same call."""
        return not (self._chooser.is_choosing or self._sizer.without_data)

    @property
    def has_backlog(self) -> bool:
        """True if the last claim may have left messages for other workers."""
        return self._chooser.has_backlog

    def claim(self, limit: int, token: UUID | None = None) -> Claim | None:
        """Claim up to `limit` due messages, or return None if there are none.

        `token` identifies the claim, and must never have been used. By default it is random.
        """
        token = token or uuid4()
        limit = min(limit, self._sizer.limit)
        try:
            if (result := self._claim_chosen(limit, token)) is None:
                shares = self._chooser.abandon_choice()
                result = self._claim_oldest(limit, token, NO_SETTLE, None)._replace(shares=shares)
        except BaseException:
            self._sizer.failed()
            raise
        if not (result.rows or result.info["has_turns"]):
            # An empty claim counts too: other workers may be deleting rows, which this worker's claims must skip.
            self._count_for_upkeep(0)
        return self._accept_result(result, limit, token)

    def _accept_result(self, result: ClaimResult, limit: int, token: UUID) -> Claim | None:
        if result.info["has_turns"]:
            self._chooser.enable()
            return self.claim(limit, token)
        if not result.rows:
            self._sizer.took(0, 0)
            return None
        claim = self._claim_of(result, token)
        self._sizer.took(len(result.rows), claim.size)
        return claim

    def find(self, search: Search, limit: int) -> list[SearchHit]:
        """Return up to `limit` ready messages for a search, the newest first. Other workers may already have claimed
        them.
        """
        self._watermarks.follow(self._database)
        start_params = {**self._bounds.params(), "watermarks": list(self._watermarks.snapshot.after)}
        search_params = {"sink": self.shared.settings.name, "newest": search.newest, "random": search.random}
        rows = self._database.query(
            statement("claims/searches/find"), start_params | search_params | {"sampled": SAMPLE_WINDOW}
        )
        hits = {SearchHit(*row) for row in rows}
        return sorted([hit for hit in hits if hit.id != search.skip_id], reverse=True)[:limit]

    @abstractmethod
    def claim_hits(self, hits: Sequence[SearchHit], token: UUID) -> Claim | None:
        """Claim the messages that a search has found, unless they are already claimed. Return None if none is free.

        In an ordered sink, a found message must not overtake earlier ones of its key. So the claim takes the first
        messages of the found keys instead, and at most `len(hits)` of them.
        """

    @abstractmethod
    def until_recheck(self, since: float) -> float | None:
        """Return the seconds to wait before a claim is sure to see all messages that were committed by `since`, a
        `time.monotonic()`. Return None if a claim has seen them already.

        Call this method after an empty claim. In an unordered sink, only a full scan sees all messages: see
        `start_hint.py`.
        """

    @abstractmethod
    def _claim_chosen(self, limit: int, token: UUID) -> ClaimResult | None:
        """Claim the messages that priority and fairness choose. Return None if there is no choice, or none was free."""

    @abstractmethod
    def _claim_oldest(
        self, limit: int, token: UUID, settle: dict[str, Any], delivered_claim: Claim | None
    ) -> ClaimResult:
        """Claim the oldest messages. The same call first settles `delivered_claim`, with the parameters `settle`."""

    def _call(self, name: str, params: dict[str, Any], conn: psycopg.Connection[Any] | None = None) -> ClaimResult:
        """Call a claim function, in its own transaction or in that of `conn`. `params` override the defaults."""
        settings = self._settings
        defaults = {
            "sink": settings.name,
            "worker": self._worker,
            "lease": settings.lease,
            "bytes": settings.batch_bytes,
        }
        flags = {"without_data": self._sizer.without_data, "stop_if_prioritized": False}
        params = defaults | flags | self._bounds.params() | params
        if conn is None:
            return result_of(self._database.query(_with_regroup(name, params), params))
        return result_of(conn.execute(statement(name), params, binary=True).fetchall())

    def _claim_of(self, result: ClaimResult, token: UUID) -> Claim:
        return claim_of(result, token, self._settings)

    def _count_for_upkeep(self, messages: int) -> None:
        """Count a claim that had `messages` messages. Each time the count reaches `UPKEEP_MESSAGES`, advance the bounds
        and the watermarks, so that claims skip the rows that were deleted meanwhile.
        """
        self._messages_until_upkeep -= CLAIM_MESSAGES + messages
        if self._messages_until_upkeep <= 0:
            self._messages_until_upkeep = UPKEEP_MESSAGES
            self._bounds.advance()
            self._watermarks.advance(self._database)

    def ask_for_receipts(self, claim: Claim) -> None:
        """Set `claim.receipts` to an empty collection for the sink to fill, if the settle will need one: the sink has a
        history, or a cut-over runs and the claim may hold adopted jobs.
        """
        if claim.unread_bytes is not None or any("adopted_from" in message.headers for message in claim.messages):
            rows = self._database.query(statement("claims/claims/ledger_name"))
            claim.receipts = Receipts(rows[0][0], in_doubt=claim.in_doubt) if rows else None
        if self._has_history and claim.receipts is None:
            claim.receipts = Receipts(None, in_doubt=claim.in_doubt)

    def read(self, claim: Claim, max_bytes: int) -> None:
        """Fetch the data of the claim's only message, which was claimed without it. A message of more than `max_bytes`
        bytes dies unread. Raises as `large_messages.read` does.
        """
        read(self._database, claim, max_bytes)

    def raise_if_schema_mismatch(self) -> None:
        """If a settle has failed on the schema (`shared.mismatch`), raise `SchemaMismatch` while the schema is
        unchanged. Once it has changed, clear `shared.mismatch`.
        """
        mismatch = self.shared.mismatch
        if mismatch is None:
            return
        ((digest,),) = self._database.query(statement("database/database/schema_digest"))
        if mismatch.digest in (None, digest):
            self.shared.mismatch = mismatch._replace(digest=digest)
            raise SchemaMismatch(mismatch.reason)
        self.shared.mismatch = None

    def abandon(self, token: UUID) -> None:
        """Release a claim whose response was lost. Does nothing if the claim was never created."""
        self._database.run(statement("claims/settle/end_claim"), {"token": token})

    def decide(self, claim: Claim, outcomes: Sequence[Outcome]) -> Settlement:
        """Return the changes that the settle must write for the sink's outcomes."""
        return decide(claim, outcomes, self._settings, self.shared.destinations)

    def is_one_call(self, claim: Claim, settlement: Settlement) -> bool:
        """Return whether a single statement can settle the claim. That requires that all messages were delivered, that
        no cut-over is running, and that this is the first try.
        """
        has_ledger = claim.receipts is not None and claim.receipts.ledger is not None
        return settlement.is_plain and not has_ledger and self._unconfirmed_token != claim.token

    def settle(self, claim: Claim, settlement: Settlement) -> None:
        """End the claim and write its outcomes, in one transaction.

        Raises:
            LostClaim: the claim is gone, as after its lease ran out. Nothing was written.
        """
        params = self._begin_settle(claim, settlement)
        if self.is_one_call(claim, settlement):
            self._unconfirmed_token = claim.token
            ((result,),) = self._database.query(_with_regroup("claims/settle/settle_delivered", params), params)
            self._require_end(claim, json.loads(result))
        else:
            self._settle_in_steps(claim, settlement, params)
        self._after_settle(claim, settlement)

    def settle_and_claim(self, claim: Claim, settlement: Settlement, limit: int, token: UUID) -> Claim | None:
        """Settle a claim and make the next claim in one round trip. Requires `is_one_call`. Return the new claim, if
        any.
        """
        params = self._begin_settle(claim, settlement)
        self._unconfirmed_token = claim.token
        result = self._claim_oldest(min(limit, self._sizer.limit), token, params, claim)
        self._require_end(claim, result.info["settled"])
        self._after_settle(claim, settlement)
        return self._accept_result(result, limit, token)

    def _begin_settle(self, claim: Claim, settlement: Settlement) -> dict[str, Any]:
        # This must precede the settle. The bound of `open_claims.py` can only rise to a claim that is seen in the
        # table, and the settle deletes this claim.
        self._count_for_upkeep(len(claim.rows))
        return settle_params(claim, settlement.delivered, has_history=self._has_history) | self._regroup_params(claim)

    def _require_end(self, claim: Claim, result: Settled | None) -> None:
        if result is None or not self._note_end(claim.token, result):
            self._unconfirmed_token = None
            raise LostClaim

    def _after_settle(self, claim: Claim, settlement: Settlement) -> None:
        """Note a settle that has committed."""
        self.shared.last_settles.update(self._settle_time_by_server)

    def _settle_in_steps(self, claim: Claim, settlement: Settlement, params: dict[str, Any]) -> None:
        with self._database.transaction() as conn, suppress(_AlreadyEnded):
            self._regroup(conn, claim)
            _write_ledger(conn, claim, settlement.delivered)
            self._end(conn, claim, params)
            _write_in_doubt(conn, claim, settlement.delivered)
            _write_undelivered(conn, claim, settlement, self._settings)
            for hold, rows in settlement.on_hold.items():
                park_on_hold(conn, lock_rows(conn, claim.sink, rows), hold)
            if settlement.stuck_keys or settlement.waiting:
                write_stuck_keys(conn, claim.sink, settlement, self._settings)
            # This must run after `write_stuck_keys`. It deletes the row of a recovered destination if no message or
            # stuck key waits for that destination, so it has to see the keys of this settle.
            write_destinations(conn, claim.sink, settlement.destinations, settlement.unknown)
            if settlement.progressed:
                unpark_keys(conn, claim.sink, settlement.progressed)

    def release(self, claim: Claim, *, unknown: bool, reason: str | None, died: bool = False) -> None:
        """End a claim without outcomes and without counting an attempt, so that its messages are due again. Raises as
        `settle` does.

        Args:
            unknown: the messages may have been delivered, so the claim's token is stored with them.
            reason: stored as their last error, but only with `unknown` or `died`.
            died: the sink crashed, and one of the messages may be the cause. Each message's `deaths` is incremented.
        """
        with self._database.transaction() as conn, suppress(_AlreadyEnded):
            self._regroup(conn, claim)
            self._end(conn, claim, settle_params(claim, (), has_history=False))
            if unknown or died:
                _release(conn, claim, claim.rows, reason=reason, unknown=unknown, died=died)
            else:
                _write_in_doubt(conn, claim, ())

    def store_regrouped(self, claim: Claim) -> None:
        """Commit a claim that `regrouping.regroup` has made, so that it can be sent. Raises as `settle` does."""
        with self._database.transaction() as conn:
            self._regroup(conn, claim)
            if not conn.execute(statement("claims/settle/lock_claim"), {"token": claim.token}).rowcount:
                raise LostClaim
        claim.sources = ()

    def _regroup(self, conn: psycopg.Connection[Any], claim: Claim) -> None:
        if claim.sources:
            conn.execute(statement("claims/settle/regroup"), self._regroup_params(claim))

    def _regroup_params(self, claim: Claim) -> dict[str, Any]:
        if not claim.sources:
            return {}
        row = {"ended": claim.token, "sink": claim.sink, "worker": self._worker, "lease": self._settings.lease}
        columns = columns_of(claim.rows, claim.waiting, ordered=claim.ordered)
        moved_params = {
            "moved_ids": Ids(columns["ids"]),
            "moved_shards": columns["shards"],
            "moved_counts": columns["counts"],
        }
        return row | moved_params | {"sources": Jsonb(claim.sources)}

    def shares_of(self, claim: Claim) -> dict[int, Share]:
        """Return the priority level and the group of each claimed message that has a priority or a group, by id."""
        rows = self._database.query(
            statement("claims/claims/shares"), {"ctids": Ctids([row.ctid for row in claim.rows])}
        )
        return {row_id: (PRIORITIES.index(priority), group) for row_id, priority, group in rows}

    def unpark(self, name: str, messages: int) -> list[int]:
        """Unpark up to `messages` messages of a slow destination's overflow, and return their ids."""
        if ids := unpark_overflow(self._database, self._settings.name, name, messages):
            self.shared.start_hint.go_back(min(ids))
        return ids

    def narrow(self, claims: Sequence[Claim]) -> None:
        """Let other workers take the other keys of these claims' shards. The claims must have no `waiting` rows."""

    def close(self) -> None:
        self._database.close()

    def _end(self, conn: psycopg.Connection[Any], claim: Claim, params: dict[str, Any]) -> None:
        """Delete the claim's row, and the messages that `params` name as delivered.

        Raises:
            LostClaim: another relay has reaped the claim.
            _AlreadyEnded: an earlier try of this settle has committed.
        """
        ((result,),) = conn.execute(statement("claims/settle/settle_delivered"), params, binary=True)
        if self._note_end(claim.token, json.loads(result)):
            return
        if self._last_settle_try is not None and self._last_settle_try[0] == claim.token:
            was_committed = conn.execute(
                statement("claims/settle/was_committed"), {"transaction": self._last_settle_try[1]}
            )
            is_done = was_committed.fetchone() == (True,)
        else:
            # If the messages are gone, either the first try has committed or another relay has settled them.
            is_done = self._unconfirmed_token == claim.token and not lock_rows(conn, claim.sink, claim.rows)
            claim.is_settle_inferred = is_done
        if not is_done:
            raise LostClaim
        conn.execute(statement("claims/settle/await_standby"), {"worker": self._worker})
        raise _AlreadyEnded

    def _note_end(self, token: UUID, result: Settled) -> bool:
        """Record the result of `relay.settle_delivered`. Return False if the claim no longer existed."""
        if not result["ended"]:
            return False
        self._last_settle_try = (token, result["transaction"])
        self._has_history = bool(result["has_history"])
        self._settle_time_by_server = {result["server"]: result["at"]}
        return True


def _with_regroup(name: str, params: dict[str, Any]) -> LiteralString:
    """Return the named statement. If `params` describe a regrouped claim, return the variant that regroups first."""
    return statement(f"{name}_regrouped" if "sources" in params else name)


def _write_undelivered(
    conn: psycopg.Connection[Any], claim: Claim, settlement: Settlement, settings: SinkSettings
) -> None:
    """Schedule retries, move dead messages to `relay.dead`, and release messages whose attempt does not count. Messages
    that an earlier claim had already delivered are recorded in `relay.arrived`.
    """
    token_params = {"keep_token": settlement.unknown}
    if settlement.retry:
        rows = [failure.row for failure in settlement.retry]
        retry_params = {**failure_params(settlement.retry), "ctids": lock_rows(conn, claim.sink, rows)}
        backoff = {"base": settings.backoff.base, "max": settings.backoff.max}
        conn.execute(statement("claims/settle/retry"), {**token_params, **retry_params, **backoff})
    if settlement.dead:
        rows = [failure.row for failure in settlement.dead]
        dead_params = {**failure_params(settlement.dead), "ctids": lock_rows(conn, claim.sink, rows)}
        unsent_params = {"untried": list(claim.unsent), "expired": [row.id for row in rows if row.expired]}
        conn.execute(statement("claims/settle/dead"), {**token_params, **dead_params, **unsent_params})
    if settlement.arrived:
        message_ids = [row.message_id for row in settlement.arrived]
        arrived_params = {"sink": claim.sink, "ids": _ids(settlement.arrived), "message_ids": message_ids}
        conn.execute(statement("claims/settle/note_arrived"), arrived_params)
    for (delay, reason), rows in settlement.uncounted.items():
        _release(conn, claim, rows, reason=reason, delay=delay)
    if not settlement.rewrites:
        return
    if unchanged_rows := write_again(conn, claim.sink, settlement.rewrites):
        # The messages that could not be rewritten are tried again after a delay. Keyed messages of an ordered sink get
        # no delay and stay ready, because later messages of their key would overtake them.
        delayed_rows = [row for row in unchanged_rows if row.key is None or not claim.ordered]
        _release(conn, claim, delayed_rows, delay=UNCOUNTED_RETRY_S)


def _release(conn: psycopg.Connection[Any], claim: Claim, rows: Sequence[Row], **overrides: Any) -> None:
    """Update claimed rows without counting an attempt. `overrides` may set `delay` in seconds, `reason` (the last
    error), `unknown` (store `token`, by default the claim's) and `died` (increment `deaths`).
    """
    defaults = {"delay": 0.0, "unknown": False, "died": False, "reason": None, "token": claim.token}
    conn.execute(
        statement("claims/settle/release"), defaults | overrides | {"ctids": lock_rows(conn, claim.sink, rows)}
    )


def _write_ledger(conn: psycopg.Connection[Any], claim: Claim, delivered_rows: Sequence[Row]) -> None:
    """During a cut-over, write the delivered messages to the ledger."""
    if claim.receipts is None or claim.receipts.ledger is None or not delivered_rows:
        return
    if not conn.execute(statement("claims/settle/lock_claim"), {"token": claim.token}).rowcount:
        return
    receipts = [
        claim.receipts.by_id.get(row.id) or Receipt(None, digest(row.payload or row.body)) for row in delivered_rows
    ]
    shards = [row.shard or 0 for row in delivered_rows]
    raw_positions = [receipt.position for receipt in receipts]
    positions = [sanitize(position) if position else position for position in raw_positions]
    entries = {
        "sink": claim.sink,
        "ids": _ids(delivered_rows),
        "shards": shards,
        "digests": [receipt.digest for receipt in receipts],
        "destinations": [receipt.destination for receipt in receipts],
        "positions": positions,
    }
    conn.execute(statement("claims/settle/write_ledger"), entries)


def _write_in_doubt(conn: psycopg.Connection[Any], claim: Claim, delivered_rows: Sequence[Row]) -> None:
    """Mark the messages in doubt, so that they are not cancelled or rolled back as unsent.

    They get the nil token, because their sink has no fence to ask. `relay.may_merge` still merges such a message.
    """
    in_doubt = claim.in_doubt.difference(_ids(delivered_rows))
    if rows := [row for row in claim.rows if row.id in in_doubt and not row.prior_tokens]:
        _release(conn, claim, rows, unknown=True, token=NIL)


def _ids(rows: Sequence[Row]) -> list[int]:
    return [row.id for row in rows]
