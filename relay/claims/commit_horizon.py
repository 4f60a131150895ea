"""The commit horizon: an id or a time before which no further message can appear in the outbox.

A transaction gets its ids and timestamps before it commits, so a row with an old value can still appear later. A value
therefore becomes the horizon only after the end of all transactions that were writing when the value was read.
"""

from collections.abc import Collection


class CommitHorizon[Mark]:
    """Advances a commit horizon. A *mark* is an id or a time that was read from the database.

    `next` is the mark that becomes the horizon once the transactions that were writing at that read have ended. It
    starts as `first_mark`.
    """

    def __init__(self, first_mark: Mark) -> None:
        self.next = first_mark
        self.writers: set[str] = set()
        """The transactions that were writing when `next` was read, and still are."""

    def saw(self, mark: Mark, writers: Collection[str]) -> Mark | None:
        """Note a new mark, and the transactions that were writing just after it was read. Return the new horizon, or
        None if the horizon cannot advance yet.

        The caller's next statement sees all rows before the returned horizon. Writers are recognized by their locks,
        and a transaction releases its locks only after its commit is visible.
        """
        self.writers.intersection_update(writers)
        if self.writers:
            return None
        passed_mark, self.next, self.writers = self.next, mark, set(writers)
        return passed_mark if writers else mark
