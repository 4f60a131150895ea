"""The engine for sinks that send whole batches."""

from relay.delivery.active import ActiveClaim
from relay.delivery.engine import Engine


class BatchEngine(Engine):
    """Claims a batch, sends it, and settles it. The settle usually makes the next round's claim in the same call."""

    def run_once(self) -> float | None:
        active_claim = self._claim(self._batch_messages())
        if not isinstance(active_claim, ActiveClaim):
            return active_claim
        self._work_on(active_claim, self._check_and_start)
        return 0.0

    def _capacity(self) -> int:
        return 0 if self._shutdown.is_set() else self._batch_messages()

    def _batch_messages(self) -> int:
        return self._settings.batch_messages
