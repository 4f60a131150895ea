"""Claims whole shards, for ordered sinks. A claim does not modify its messages.

The owner of a shard reads each key in id order, and sends none of a key's messages after the first undelivered one. The
later messages are parked (`run_at = infinity`), and the key's row in `relay.stuck_keys` stores a *send limit*, the
highest id that may be sent. It is always safe to unpark messages in id order and raise the limit to match, because
newer messages that are still ready have ids above the limit.

Some workers, such as those that run jobs, finish the messages of a claim one by one. Such a worker may claim its own
shards again, and then skips the keys that it is still sending. If one of its claims runs for long, the worker *narrows*
that claim, so that it reserves only its keys. Other workers may then claim those shards too, and skip the same keys. A
claim without keys counts as narrowed without its worker's help, so that a crashed or frozen relay delays only the
messages that it has claimed.
"""

import json
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, LiteralString
from uuid import UUID

import psycopg

from relay.basics.statements import statement
from relay.claims.claim import Claim, ClaimResult, payload_bytes
from relay.claims.ctid import Ids
from relay.claims.outages.searches import SearchHit
from relay.claims.priority.chooser import MAX_CHOICES
from relay.claims.priority.overtaking import Overtaking
from relay.claims.priority.shares import Candidate
from relay.claims.queue import Queue, SharedState
from relay.claims.settlement import Settlement
from relay.claims.shard_share import ShardShare
from relay.claims.watermarks import Snapshot
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.runtime.timers import Interval
from sinks.contract.concurrency import Concurrent

NARROWED_INTERVAL_S = 0.5
"""The minimum number of seconds between two searches for narrowed claims."""
STALLED_BATCH_S = 1.0
"""Seconds after which a batch without keys no longer reserves its shards. Skipping its messages takes time, so this is
not worthwhile for a batch that ends soon.
"""

_IdAndKey = tuple[int, str | None]
"""The id and the key of a claimed message."""


class ShardQueue(Queue):
    """The queue of an ordered sink. With a small backlog, a claim takes all free shards that have messages. With a
    large backlog, a claim takes only some of the shards.
    """

    def __init__(
        self, database: Database, settings: SinkSettings, worker: str, shared: SharedState | None = None
    ) -> None:
        super().__init__(database, settings, worker, shared)
        self._share = ShardShare(database, settings, self._watermarks)
        self._must_share = False
        """True if the last claim of the oldest messages left a backlog."""
        self._overtaking = Overtaking(settings, self._chooser, self._watermarks, self._share)
        self._shards_per_claim = settings.shards
        self._busy_shards: set[int] = set()
        """The shards that other workers had at the last choice by priority. The next claim of the oldest messages skips
        them, so that they can be free for the next choice by priority.
        """
        self._last_claim_at = 0.0
        """The `time.monotonic()` of the last claim of the oldest messages."""
        self._must_repeat_claim = False
        """True if that claim may have missed messages, so that the worker must not wait before the next one."""
        self._narrowed_claims: dict[UUID, list[_IdAndKey]] = {}
        """The messages of other workers' narrowed claims, by token."""
        self._narrowed_timer = Interval(NARROWED_INTERVAL_S)
        self._keyless_age_s = 0.0 if issubclass(settings.sink_class, Concurrent) else STALLED_BATCH_S
        """The age from which another worker's claim counts as narrowed, if none of its messages has a key."""

    def claim(self, limit: int, token: UUID | None = None) -> Claim | None:
        claim = super().claim(limit, token)
        if claim is None and self.refresh_narrowed_claims():
            self._must_repeat_claim = True
        return claim

    def claim_hits(self, hits: Sequence[SearchHit], token: UUID) -> Claim | None:
        max_id_by_shard: dict[int, int] = {}
        max_id_by_key: dict[int, int] = {}
        for hit in hits:  # The newest comes first.
            max_id_by_shard.setdefault(hit.shard, hit.id)
            max_id_by_key.setdefault(hit.key_hash, hit.id)
        params: dict[str, Any] = {"token": token, "messages": len(hits), "only_max_ids": False}
        params |= {
            "shards": list(max_id_by_shard),
            "max_ids": Ids(max_id_by_shard.values()),
            "max_id_by_key": json.dumps(max_id_by_key),
        }
        self._watermarks.follow(self._database)
        params |= _sharing_params(self._shared_claims(None))
        result = self._claim_shards("claims/claims/claim_given_shards", self._watermarks.snapshot, params)
        return self._claim_of(result, token) if result.rows else None

    def until_recheck(self, since: float) -> float | None:
        has_seen_all = self._last_claim_at > since and not self._must_repeat_claim
        return None if has_seen_all else 0.0

    def narrow(self, claims: Sequence[Claim]) -> None:
        rows = self._database.query(
            statement("claims/claims/narrow_to_keys"), {"tokens": [claim.token for claim in claims]}
        )
        for claim in claims:
            claim.is_narrowed = (claim.token,) in rows

    def refresh_narrowed_claims(self) -> bool:
        """Read the narrowed claims of other workers, if that is due. Return True if they have changed."""
        if not self._narrowed_timer.fire():
            return False
        with self._database.pinned():
            params = {"sink": self._settings.name, "own": list(self.in_flight), "age": self._keyless_age_s}
            params |= self._bounds.params()
            rows = self._database.query(statement("claims/claims/narrowed_claims"), params)
        claims: dict[UUID, list[_IdAndKey]] = {}
        incomplete_tokens = {token for token, row_id, _ in rows if row_id is None}
        for token, row_id, key in rows:
            if token not in incomplete_tokens:
                claims.setdefault(token, []).append((row_id, key))
        has_changed = claims != self._narrowed_claims
        self._narrowed_claims = claims
        return has_changed

    def _claim_chosen(self, limit: int, token: UUID) -> ClaimResult | None:
        def claim_ids(snapshot: Snapshot, candidates: Sequence[Candidate]) -> ClaimResult:
            params: dict[str, Any] = {
                "token": token,
                "messages": len(candidates),
                "only_max_ids": True,
                "max_id_by_key": None,
            }
            params |= {
                "shards": [message.shard for message in candidates],
                "max_ids": Ids([message.id for message in candidates]),
            }
            params |= _sharing_params(shared_claims)
            result = self._claim_shards("claims/claims/claim_given_shards", snapshot, params, conn)
            if result.info["has_skipped"] and not result.rows:
                locked_ids.append(candidates[0].id)
            return result

        self._busy_shards = set()
        if self._sizer.without_data:
            return None
        if self._chooser.is_choosing:
            self.refresh_narrowed_claims()
        shared_claims = self._shared_claims(None)
        running_keys = {key for rows in shared_claims.values() for _, key in rows if key is not None}
        locked_ids: list[int] = []
        for _ in range(MAX_CHOICES):
            choice = self._chooser.choose(limit, locked_ids, self._busy_shards, shared_claims, running_keys)
            self._busy_shards = choice.view.busy_shards if choice else set()
            if not (choice and choice.messages):
                break
            self._share.recount()
            with self._database.transaction() as conn:
                # The writers that the choice has passed count, even if another worker has seen them end since.
                result = self._overtaking.claim(conn, choice, partial(claim_ids, choice.view.watermarks))
            if result is not None:
                return result
        return None

    def _claim_oldest(
        self, limit: int, token: UUID, settle: dict[str, Any], delivered_claim: Claim | None
    ) -> ClaimResult:
        self._watermarks.follow(self._database)
        if self._must_share:
            self._share.recount()
            self._shards_per_claim = min(self._shards_per_claim, self._share.limit)
        self._last_claim_at = time.monotonic()
        self._must_repeat_claim = False
        # Take the watermarks before the read. Later watermarks could cover commits that the read did not see.
        snapshot = self._watermarks.snapshot
        if delivered_claim is not None and delivered_claim.snapshot is not None:
            # The settled messages can be skipped, because the claim is made only if their settle succeeds.
            snapshot = snapshot.raised(delivered_claim.snapshot, _last_ids(delivered_claim))
        params = {
            "token": token,
            "messages": limit,
            "max_shards": min(self._shards_per_claim, limit),
            "skip_shards": list(self._busy_shards),
            "stop_if_prioritized": self._chooser.stop_if_prioritized,
        }
        self._busy_shards = set()
        # A worker that was idle claims first, so that a new message does not wait for this query.
        if self._narrowed_claims or self.has_backlog or delivered_claim is not None:
            self.refresh_narrowed_claims()
        shared_claims = self._shared_claims(delivered_claim)
        result = self._claim_shards(
            "claims/claims/claim_shards", snapshot, settle | params | _sharing_params(shared_claims)
        )
        if result.is_void:
            # The repetition needs a new token, because another worker may have read what this claim contained.
            self._must_repeat_claim = True
            return result
        has_left_shards = self._shards_per_claim < self._settings.shards and bool(shared_claims and result.rows)
        rows_by_shard = Counter([row.shard for row in result.rows])
        full_shards = sum(count >= result.info["each"] for count in rows_by_shard.values())
        if not full_shards:
            self._shards_per_claim = self._settings.shards
        else:
            # If a few shards hold most of the backlog, the next claim takes only that many shards, and more messages
            # from each.
            is_full = 2 * len(result.rows) > limit or 2 * payload_bytes(result.rows) > self._settings.batch_bytes
            self._shards_per_claim = share(self._settings.shards, self._settings.workers) if is_full else full_shards
        self._chooser.claimed_oldest(result.rows, limit, has_more=full_shards > 0 or has_left_shards)
        self._must_share = full_shards > 0 or (self.has_backlog and not has_left_shards)
        has_gaps = bool(shared_claims) or result.info["has_skipped"]
        return result._replace(snapshot=None if has_gaps else snapshot)

    def _shared_claims(self, delivered_claim: Claim | None) -> dict[UUID, list[_IdAndKey]]:
        """Return the messages of the claims whose shards this worker may take, by token. Those are the narrowed claims,
        and the claims that the worker still holds after `delivered_claim` is settled.
        """
        settled_ids = set(delivered_claim.ids) if delivered_claim is not None and delivered_claim.sources else set()
        other_claims = [claim for claim in self.in_flight.values() if claim is not delivered_claim]
        rows = {
            claim.token: [(row.id, row.key) for row in (*claim.rows, *claim.waiting) if row.id not in settled_ids]
            for claim in other_claims
        }
        return {token: messages for token, messages in rows.items() if messages} | self._narrowed_claims

    def _claim_shards(
        self, name: str, snapshot: Snapshot, params: dict[str, Any], conn: psycopg.Connection[Any] | None = None
    ) -> ClaimResult:
        watermarks = {"watermarks": Ids(snapshot.after), "watermarks_of": snapshot.server}
        result = self._call(name, watermarks | params, conn)
        self._watermarks.check(snapshot, result.info["server"], result.info["last_id"])
        query = self._database.query if conn is None else partial(_query, conn)
        if self._watermarks.confirm_passed_writers(query, snapshot):
            return result
        # The claim may have missed earlier messages of its keys.
        query(statement("claims/settle/end_claim"), {"token": params["token"]})
        return result._replace(rows=[], is_void=True)

    def _claim_of(self, result: ClaimResult, token: UUID) -> Claim:
        claim = super()._claim_of(result, token)
        claim.shards = tuple({row.shard or 0 for row in claim.rows})
        claim.has_stuck_key = bool([row for row in claim.rows if row.send_limit is not None])
        if claim.unread_bytes is None and (claim.has_stuck_key or claim.unsent):
            _remove_out_of_order_rows(claim)
        if result.info["has_switch"]:
            shards = [row.shard for row in claim.rows]
            params = {"sink": claim.sink, "token": token, "ids": claim.ids, "shards": shards}
            claim.switch_wait_reasons = dict(
                self._database.query(statement("maintenance/sink_switches/waiting"), params)
            )
        return claim

    def read(self, claim: Claim, max_bytes: int) -> None:
        super().read(claim, max_bytes)
        if claim.rows and claim.rows[0].must_wait and claim.rows[0].key is not None:
            claim.waiting.append(claim.rows[0])
            claim.drop_messages()

    def _after_settle(self, claim: Claim, settlement: Settlement) -> None:
        super()._after_settle(claim, settlement)
        if len(settlement.delivered) == len(claim.rows) and claim.snapshot is not None:
            self._watermarks.acknowledge(claim.snapshot, _last_ids(claim))


def share(shards: int, workers: int) -> int:
    """Return the number of shards that a claim takes of a large backlog, unless `ShardShare` allows fewer.

    The number is small enough that a new relay finds free shards, and large enough that few claims read each heap page.
    Of 64 shards, one worker takes 16, each of four workers 8, and each of sixteen 2.
    """
    return max(1, shards // (4 * workers), min(8, shards // (2 * workers)))


def _query(conn: psycopg.Connection[Any], sql: LiteralString, params: dict[str, Any]) -> list[tuple[Any, ...]]:
    cursor = conn.execute(sql, params, binary=True)
    return [] if cursor.rownumber is None else cursor.fetchall()


def _sharing_params(claims: Mapping[UUID, Sequence[_IdAndKey]]) -> dict[str, Any]:
    """Return the arguments that let `relay.take_shards` take the shards of these claims while skipping their keys."""
    rows = [row for claim_rows in claims.values() for row in claim_rows]
    keys = {key: None for _, key in rows if key is not None}
    return {
        "shared_claims": "{" + ",".join(map(str, claims)) + "}",
        "skip_keys": json.dumps(keys, ensure_ascii=False) if claims else None,
        "skip_ids": Ids([row_id for row_id, key in rows if key is None]),
    }


def _last_ids(claim: Claim) -> dict[int, int]:
    """Return, by shard, the id up to which the claim contains all due messages. The result is empty if the claim may
    have left messages out.
    """
    if claim.waiting or claim.unsent:
        return {}
    return {row.shard or 0: row.id for row in claim.rows}


def _remove_out_of_order_rows(claim: Claim) -> None:
    """Remove from a claim's `rows` and `messages` those that would break the order of their key.

    Rows beyond the limit of their stuck key go to `claim.waiting`. Rows behind a message of `claim.unsent` stay ready
    for the next claim.
    """
    kept_indexes: list[int] = []
    dead_keys: set[str | None] = set()
    for index, row in enumerate(claim.rows):
        if row.must_wait:
            claim.waiting.append(row)
            claim.unsent.pop(row.id, None)
        elif row.key in dead_keys:
            # An earlier message of this key dies in this claim, which may block the key. So this message is neither
            # sent nor marked dead, and stays ready.
            claim.unsent.pop(row.id, None)
        else:
            kept_indexes.append(index)
            if row.key is not None and row.id in claim.unsent:
                dead_keys.add(row.key)
    claim.rows = [claim.rows[index] for index in kept_indexes]
    claim.messages = [claim.messages[index] for index in kept_indexes]
