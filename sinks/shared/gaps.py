"""The positions in a log that a consumer group has passed, but may not have read.

A group's position also advances when the group starts at the end, when somebody moves it, and when the broker deletes
unread messages. A ramp's tracker notes such ranges at each check, and does not count the jobs in them as finished.
"""

from typing import Any


class Gaps:
    """The gaps of one group in one log. They are kept in `note`, a part of the ramp's notes that is empty at first."""

    def __init__(self, note: dict[str, Any]) -> None:
        self.note = note
        note.setdefault("next", 0)
        note.setdefault("gaps", [])

    @property
    def next(self) -> int:
        """The first position that the group had not passed at the last check."""
        return int(self.note["next"])

    def move(self, position: int, skip_reason: str = "") -> None:
        """Record the group's next position. If the group may have skipped messages, `skip_reason` says why."""
        # A group that goes back reads the positions again.
        gaps = [[start, min(end, position), reason] for start, end, reason in self.note["gaps"] if start < position]
        if skip_reason and position > self.next:
            if gaps and gaps[-1][1:] == [self.next, skip_reason]:
                gaps[-1][1] = position
            else:
                gaps.append([self.next, position, skip_reason])
        self.note.update(next=position, gaps=gaps)

    def skip_reason(self, position: int) -> str:
        """Return the reason why the group may have skipped this position; an empty text if there is none."""
        return next((reason for start, end, reason in self.note["gaps"] if start <= position < end), "")
