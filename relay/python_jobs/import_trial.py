"""Tries to import the jobs of a local sink that waits for other relays to end.

A waiting relay must count as ready, or a rolling update would never finish. Without the trial import, a new image whose
jobs cannot be imported would count as ready too, and would replace every working relay.
"""

import threading
from contextlib import closing
from typing import Final

from relay.claims.outcomes import describe_error
from relay.config.settings import SinkSettings
from relay.runtime.shutdown import Shutdown

RETRY_S: Final = 5.0


class ImportTrial:
    """Opens and closes the sink in a thread, until that succeeds or `stop` is called."""

    def __init__(self, settings: SinkSettings, shutdown: Shutdown) -> None:
        self.settings = settings
        self._shutdown = shutdown.child()
        self.could_open: bool | None = None
        """None until the first try has ended."""
        self.reason: str | None = None
        """Why the last try has failed."""
        threading.Thread(target=self._run, name=f"imports {settings.name}", daemon=True).start()

    def stop(self) -> None:
        self._shutdown.stop()

    def _run(self) -> None:
        while True:
            try:
                with closing(self.settings.new_sink()) as sink:
                    sink.open()
                self.reason = None
                self.could_open = True
            except BaseException as error:  # noqa: BLE001 - an import may raise anything
                self.reason = describe_error(error)
                self.could_open = False
            if self.could_open or self._shutdown.wait(RETRY_S):
                return
