"""Lets each sink examine its broker. All do it at once, so brokers that are down cost one time-out together."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import partial
from typing import Final

from relay.config.masking import mask_url
from relay.config.settings import SinkSettings
from relay.doctor.backlog import read_backlog
from relay.doctor.checks import Examination
from relay.doctor.kinds import KINDS
from sinks.base import SinkUnavailable
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding

MOST_DESTINATIONS: Final = 50
"""Of one sink. Writers may choose them, and each costs requests."""
GRACE_S: Final = 2.0
"""After its time, a sink may still report why its broker did not answer."""


def examine_brokers(examination: Examination, sinks: Iterable[SinkSettings], seconds: float) -> list[Finding]:
    """The findings of these sinks. If the database cannot tell what waits, they are examined without that.

    Args:
        seconds: for each broker.
    """
    visits = [_Visit(sink, seconds) for sink in sinks]
    for visit in visits:
        if examination.has_schema:
            examination.run(f'what waits for sink "{visit.name}"', partial(visit.prepare, examination))
    for visit in visits:
        visit.start()
    deadline = time.monotonic() + seconds + GRACE_S
    return [finding._replace(sink=visit.name) for visit in visits for finding in visit.result(deadline)]


class _Visit(threading.Thread):
    """A daemon, because nothing can end a client library that ignores its time-out."""

    def __init__(self, settings: SinkSettings, seconds: float) -> None:
        super().__init__(name=settings.name, daemon=True)
        self._settings = settings
        self._seconds = seconds
        self._sink = settings.sink_class(settings.config)
        self._backlog = Backlog()
        self._found: list[Finding] = []

    def prepare(self, examination: Examination) -> Iterator[Finding]:
        if isinstance(self._sink, Examined):
            self._backlog = read_backlog(examination.database, self._sink)
        if not self._sink.sole_destination and len(self._backlog.destinations) > MOST_DESTINATIONS:
            what = f"destinations beyond the first {MOST_DESTINATIONS}"
            yield NOT_CHECKED.found(what)._replace(sink=self.name)

    def run(self) -> None:
        try:
            with closing(self._sink):
                # One by one: what was found before a time-out counts.
                for finding in self._examine():
                    self._found.append(finding)
        except SinkUnavailable as error:
            self._found.append(_unreachable(error.reason))
        except Exception as error:  # noqa: BLE001 - of a sink that anybody may have written
            what = mask_url(f"could not check its broker: {type(error).__name__}: {error}")
            self._found.append(KINDS["check_failed"].found(what))

    def result(self, deadline: float) -> list[Finding]:
        self.join(max(0.0, deadline - time.monotonic()))
        late = [_unreachable(f"no complete answer within {self._seconds:g} s")] if self.is_alive() else []
        return [*self._found, *late]

    def _examine(self) -> Iterator[Finding]:
        if not isinstance(self._sink, Examined):
            answered = " beyond a sign of life" if self._sink.ask() else ""
            yield NOT_CHECKED.found(f'its broker{answered}: type "{self._settings.type}" has no checks')
            return
        sole = self._sink.sole_destination
        destinations = (sole,) if sole else self._backlog.destinations[:MOST_DESTINATIONS]
        backlog = self._backlog._replace(destinations=destinations, has_window=bool(self._settings.window))
        yield from self._sink.examine(backlog, self._seconds)


def _unreachable(reason: str) -> Finding:
    return KINDS["broker_unreachable"].found(mask_url(reason), "relay config show")
