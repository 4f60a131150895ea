"""Compares a proposal with the keys and tombstones in its topics. If a poller deletes its rows, only these remain."""

from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.planning.drafts.drafting import sends_bytes
from sinks.contract.takeover import Habits


def missing_key_doubt(draft: BridgeDraft, habits: Habits) -> Doubt | None:
    """Ask about a proposal without a key if the topic's records have keys."""
    if not habits.has_keys or "key" in draft.keys or "key" in draft.answered:
        return None
    question = "The topic's records have keys. Should new ones have none? If not, the answer is: key = its column"
    return Doubt(question, stops_script=False)


def binary_key_problem(draft: BridgeDraft, habits: Habits) -> str | None:
    """Describe a `bytea` key that is sent as text, although the topic's keys have other bytes."""
    if not (habits.has_binary_keys and _sends_bytes_as_key(draft)):
        return None
    return "the topic has keys that are not UTF-8 text. The relay cannot send a row with such a key"


def text_key_warning(draft: BridgeDraft, habits: Habits) -> str | None:
    """Warn of a key of another type than `bytea`, which the poller seems to encode as bytes."""
    if not habits.has_binary_keys or "key" not in draft.keys or _sends_bytes_as_key(draft):
        return None
    return "the topic's keys are binary, but the relay sends a key as text. Keys and their partitions would change"


def _sends_bytes_as_key(draft: BridgeDraft) -> bool:
    return draft.sql_of(draft.keys.get("key")).startswith("convert_from(")


def null_value_doubt(draft: BridgeDraft, habits: Habits) -> Doubt | None:
    """Ask whether null values stand for tombstones, if the value's column allows them."""
    column = draft.payload
    if column is None or column.not_null or "body" in draft.answered:
        return None
    if "key" not in draft.keys or not sends_bytes(draft.sink):
        return None
    evidence = "The topic has tombstones" if habits.has_tombstones else f"{column.name} can be null"
    question = (
        f"{evidence}. Should a null value be sent as an empty one? To send a tombstone, which deletes its key, the "
        f"answer is: value = {column.quoted}"
    )
    return Doubt(question, stops_script=habits.has_tombstones)


def tombstone_warning(draft: BridgeDraft, habits: Habits) -> str | None:
    """Warn of a stated value that sends no tombstones to a topic which has some."""
    sends_tombstones = "kafka.tombstone" in draft.sql_of(draft.keys.get("headers"))
    if sends_tombstones or not habits.has_tombstones or "body" not in draft.answered:
        return None
    return "the topic has tombstones. To send them too, state a key, and a nullable column as the value"
