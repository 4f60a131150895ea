"""A mover that a test runs round by round."""

from typing import Any

from relay.adopt.cutover.rollout import CutoverRollout
from relay.adopt.polling.mover import Mover
from relay.adopt.polling.rounds import Outcome
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database


class SteppedMover(Mover):
    """The relay's mover, with the public attributes through which adapter tests inspect the last round."""

    rollout: CutoverRollout

    def __init__(self, adoption: AdoptionSettings, database: Database, **options: Any) -> None:
        super().__init__(adoption, database, CutoverRollout, **options)

    def round(self) -> float:
        """Run one round, and return the seconds that a relay would wait before the next."""
        return self.run_round().pause_s

    def leave(self) -> None:
        self.rollout.leave()

    @property
    def trouble(self) -> str | None:
        return self.last_round.problem

    @property
    def has_delayed_jobs(self) -> bool:
        return self.rollout.has_delayed_jobs

    @property
    def idle(self) -> bool:
        return self.last_round.outcome is Outcome.IDLE

    @property
    def is_blocked(self) -> bool:
        return self.last_round.outcome is Outcome.BLOCKED

    @property
    def undone(self) -> bool:
        return self.last_round.outcome is Outcome.ROLLED_BACK

    @property
    def failed(self) -> bool:
        return self.last_round.outcome is Outcome.FAILED
