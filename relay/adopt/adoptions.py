"""The adoptions of one process: a mover for each that can be used."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Protocol

import structlog

from relay.adopt.mover import Mover
from relay.config.settings import Settings
from relay.database.connection import Database

log = structlog.get_logger("relay")


class Connects(Protocol):
    """Gives a connection of its own for a name."""

    def __call__(self, what: str, *, brief: bool) -> Database: ...


class Adoptions:
    """Made once, at the start: a changed `[adopt.NAME]` counts from the next start on.

    Args:
        wait: waits so many seconds; True where the process is to stop.
        moved: called after each batch.
        only: names of the sinks that are served; empty = all.
    """

    def __init__(
        self,
        settings: Settings,
        database: Connects,
        wait: Callable[[float], bool],
        moved: Callable[[], None],
        only: Collection[str] = (),
    ) -> None:
        self._broken = settings.broken_adoptions
        self._movers = {
            name: Mover(
                adoption,
                database(f"adopt {name}", brief=True),
                wait=wait,
                moved=moved,
                share=100 if adoption.cutover is None else 0,
                sink=settings.sinks.get(adoption.sink or ""),
            )
            for name, adoption in settings.adopt.items()
            if not only or adoption.sink in only
        }
        for name, problems in self._broken.items():
            log.error("jobs are not moved", code="adoption_failed", adoption=name, reason="; ".join(problems))

    def threads(self) -> Iterator[tuple[str, Callable[[], None]]]:
        """What each of its threads runs."""
        return ((f"adopt {name}", mover.run) for name, mover in self._movers.items())

    @property
    def idle(self) -> bool:
        """Whether there was nothing to move at the last look."""
        return all(mover.idle for mover in self._movers.values())

    def waits(self) -> Mapping[str, str | None]:
        """Why each moves nothing, if so."""
        broken = {name: "; ".join(problems) for name, problems in self._broken.items()}
        return {**broken, **{name: mover.trouble for name, mover in self._movers.items()}}

    def shown(self) -> Mapping[str, Mapping[str, Any]]:
        """What `relay status` says of each."""
        broken = {name: {"waits": "; ".join(problems)} for name, problems in self._broken.items()}
        return {**broken, **{name: mover.shown() for name, mover in self._movers.items()}}
