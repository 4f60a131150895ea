"""What a user asks of `relay init --table`."""

import re
from collections.abc import Mapping, Set
from dataclasses import dataclass
from typing import Any

from relay.adopt.bridge.draft import FILTER_SETTINGS
from relay.adopt.bridge.facts import DONE, ROWS, Fact, fact_of


@dataclass(frozen=True)
class Request:
    """The options that decide what is proposed."""

    table_name: str
    new_sink: Mapping[str, Any]
    """The type and address from --sidekiq, --kafka or --celery; empty without them."""
    sink_name: str | None
    facts: Mapping[Fact, str]
    """The SQL from --where, --done and --send."""
    answers: Mapping[str, Any]
    """The values from --set, by setting."""
    accepted: Set[str]
    """The facts, settings and problems that --accept names."""
    migrates: bool
    force: bool
    service: str | None = None

    @property
    def states_condition(self) -> bool:
        return ROWS in self.facts or not self.answers.keys().isdisjoint(FILTER_SETTINGS)

    @property
    def states_deletion(self) -> bool:
        return re.search(r"(?i)\bdelete\b", str(self.answers.get("done") or self.facts.get(DONE))) is not None

    def unanswered(self, questions: Mapping[str, str]) -> dict[str, str]:
        return {name: text for name, text in questions.items() if not self._accepts(name)}

    def _accepts(self, question: str) -> bool:
        # A condition reads the same in every zone, so whoever confirms it has not confirmed the zone.
        is_part_of_fact = question != "time_zone"
        return question in self.accepted or (is_part_of_fact and fact_of(question).name in self.accepted)

    def unaccepted(self, problems: Mapping[str, str]) -> dict[str, str]:
        return {code: text for code, text in problems.items() if code not in self.accepted}
