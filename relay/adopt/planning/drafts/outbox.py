"""Drafts the settings and questions for an outbox, whose rows go to a broker instead of being run by workers."""

import re
from typing import Final

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.planning.drafts.draft import Draft

GUIDE: Final = "relay docs start/bridge.md"
SENDS_BY_ITSELF: Final = (
    "Does the application also send these events by itself, right after the commit? Turn that off before a relay "
    "takes the table, or most events arrive twice."
)
MAY_BE_OUTBOX: Final = (
    "Is this an outbox, whose rows are only sent to a broker? The draft treats it as a job queue. For an outbox, set "
    f'native_workers = "none", and see {GUIDE}. {SENDS_BY_ITSELF}'
)
IS_CAPTURED: Final = "The capture trigger already sends this table's new rows. An adoption can send them a second time."
_KEY_CANDIDATE: Final = re.compile(r"(aggregate|entity|subject|stream|partition).*|.+(?<!uu)id")


def first_warning(draft: Draft) -> str | None:
    """Return the warning to show first, which is about events that the application may also send by itself."""
    names = set(map(words.plain, draft.definition.columns))
    if not draft.is_outbox:
        has_topic = any(words.TOPIC.search(name) or name in ("aggregateid", "exchange", "routingkey") for name in names)
        return MAY_BE_OUTBOX if has_topic or not words.JOBS.search(words.plain(draft.table)) else None
    if {"listenerid", "serializedevent"} <= names:
        return (
            "This is the event registry of Spring Modulith. The application sends each event by itself after the "
            "commit, and only then marks its row. With a relay, most events would arrive twice. Do not adopt this "
            "table: let the application insert its events into relay.outbox instead."
        )
    if names >= words.DEBEZIUMS_COLUMNS and draft.keys["done"] == "delete":
        return (
            "If Debezium reads this table, do not adopt it: the relay would send its old rows again, and miss those "
            f"that are deleted at once. See relay docs guides/debezium.md. {SENDS_BY_ITSELF}"
        )
    return SENDS_BY_ITSELF


def draft_outbox(draft: Draft) -> None:
    """Add `native_workers` to `draft`, and the questions about the key, the order and the format. Call this last."""
    question = "Is this an outbox, whose rows only go to a broker? If your workers run them, remove this line."
    draft.set("native_workers", "none", None if "outbox" in words.plain(draft.table) else question)
    if "key" not in draft.keys:
        columns = [name for name in draft.definition.columns if name not in draft.id_columns]
        key_candidates = [name for name in columns if _KEY_CANDIDATE.fullmatch(words.plain(name))]
        key_hint = f"It may be {' or '.join(key_candidates)}, or" if key_candidates else "It may be"
        draft.notes.append(
            f"Which key do the records have today? {key_hint} a field of the headers or the payload. Set key, and "
            "order = "
            '"key" in the sink. Without a key, events reach any partition in any order. Then run the plan again.'
        )
    order = draft.keys.get("order") or [*filter(None, [draft.keys.get("run_at")]), *draft.id_columns]
    order_text = ", ".join(source if isinstance(source, str) else source["sql"] for source in order)
    draft.notes += [
        "Does the present producer mark or delete every row that it has sent? One that reads the WAL, or keeps its "
        "position elsewhere, does not. Then do that after you stop it, or the relay sends all those rows again.",
        f"In which order were the events of one key written? They move by {order_text}. Polling keeps their order only "
        "with a column that a sequence fills at the insert.",
        "Which format do your consumers expect? The draft sends the body as it is. If the present producer wraps it, "
        f"or sets the topic or headers, do the same in SQL. With Kafka, relay compare shows each difference: {GUIDE}",
    ]
