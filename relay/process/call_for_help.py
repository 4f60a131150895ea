"""The call for help, by which a relay whose slots are full passes a sink's new jobs on to the next relay.

Only one relay listens for a sink, and the others stand by. A relay without free slots notifies the next older relay on
that relay's private channel. The older relay then listens too, and calls the next relay when its own slots are full. So
a fleet has about as many listeners as its load needs. A lost call only adds latency, because standby relays claim every
message that is left waiting.
"""

from contextlib import suppress
from typing import Final

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import RelayError
from relay.runtime.timers import Interval

CALL_INTERVAL_S: Final = 0.9
CALL_LASTS_S: Final = 3.0
"""The seconds for which a relay listens after a call. A relay that stays full calls again before that."""


class CallForHelp:
    """Sends the call for help of one worker, at most every `CALL_INTERVAL_S`. `relay` and `sink` are names."""

    def __init__(self, database: Database, relay: str, sink: str) -> None:
        self._database = database
        self._params = {"worker": relay, "sink": sink}
        self._timer = Interval(CALL_INTERVAL_S)

    def __call__(self) -> None:
        if self._timer.fire():
            with suppress(RelayError):
                self._database.query(statement("process/process/call_for_help"), self._params)
