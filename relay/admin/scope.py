"""Decides which problems concern the service that runs a check."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from relay.admin.ownership import OwnedName, read_owners
from relay.config.settings import BaseSettings
from relay.database.connection import Database

_MENTION: Final = re.compile(r'\b(sink|schedule|adoption|bridge|cut-over) "([^"]+)"')
"""Matches the ways in which the checks refer to a sink, a schedule or an adoption."""


@dataclass(frozen=True)
class Scope:
    """The part of the database that a check covers: everything except the names of other services.

    Unrouted messages, unknown sinks and the database's own faults belong to nobody, and so concern every service.
    """

    service: str | None = None
    foreign_names: frozenset[OwnedName] = frozenset()
    is_whole: bool = True
    """True if the check covers the relays of all services."""

    @classmethod
    def of(cls, database: Database, settings: BaseSettings) -> Self:
        """Return the scope of a configuration. One that has only the database's URL checks all services."""
        return cls.of_service(database, settings.service) if settings.service or settings.sink_names else cls()

    @classmethod
    def of_service(cls, database: Database, service: str | None) -> Self:
        owners = read_owners(database.query, service)
        return cls(service, frozenset(name for name, owner in owners.items() if owner != service), is_whole=False)

    @property
    def foreign_adoptions(self) -> list[str]:
        return [owned.name for owned in self.foreign_names if owned.type == "adoption"]

    def has_service(self, service: str | None) -> bool:
        return self.is_whole or service == self.service

    def has_sink(self, name: str | None) -> bool:
        return name is None or OwnedName("sink", name) not in self.foreign_names

    def has_adoption(self, name: str | None) -> bool:
        return name is None or OwnedName("adoption", name) not in self.foreign_names

    def concerns(self, problem: str) -> bool:
        """Return False if the problem's subject, which is the first name in its text, is another service's."""
        match = _MENTION.search(problem)
        return match is None or _mentioned_name(match) not in self.foreign_names


def _mentioned_name(match: re.Match[str]) -> OwnedName:
    if match[1] == "sink":
        return OwnedName("sink", match[2])
    if match[1] == "schedule":
        return OwnedName("schedule", match[2])
    return OwnedName("adoption", match[2])


def concerns_sinks(problem: str, sinks: Sequence[str]) -> bool:
    """Return False for a problem that is only about other sinks than `sinks`, if any are given."""
    named_sinks = [match[2] for match in _MENTION.finditer(problem) if match[1] == "sink"]
    return not sinks or not named_sinks or any(name in sinks for name in named_sinks)
