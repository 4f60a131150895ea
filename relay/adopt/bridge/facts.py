"""The three facts of a bridge: which rows are sent, what happens to a sent row, and what the consumer receives."""

from collections.abc import Callable
from typing import Final, NamedTuple

from relay.adopt.bridge.answers.done import answer_done
from relay.adopt.bridge.answers.message import answer_message
from relay.adopt.bridge.answers.rows import answer_rows
from relay.adopt.bridge.draft import FILTER_SETTINGS, BridgeDraft


class Fact(NamedTuple):
    name: str
    """The word with which `--accept` confirms the fact."""
    option: str
    title: str
    answer: Callable[[BridgeDraft, str], None]


ROWS: Final = Fact("rows", "--where", "1. Which rows are sent", answer_rows)
DONE: Final = Fact("done", "--done", "2. What happens to a sent row", answer_done)
MESSAGE: Final = Fact("message", "--send", "3. What the consumer receives", answer_message)
FACTS: Final = (ROWS, DONE, MESSAGE)
HIDDEN_SETTINGS: Final = ("id", "message_id", "time_zone")
"""The settings that a poller's SQL does not state, so that a question about one is answered with --set."""
_ROW_SETTINGS: Final = (
    *FILTER_SETTINGS,
    *("id", "running", "failed", "time_zone", "order", "priority", "default_priority", "kinds", "queues", "stay_if"),
)


def fact_of(setting: str) -> Fact:
    if setting in _ROW_SETTINGS:
        return ROWS
    return DONE if setting in ("done", "notify") else MESSAGE
