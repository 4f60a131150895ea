"""What a relay takes over of the destinations that the database knows."""

from __future__ import annotations

from unittest.mock import MagicMock, Mock

import pytest

from relay.claims.parking import DestinationWatch, KnownDestination

KNOWN = [KnownDestination("main", "only", "down", failures=1, by_circuit=True)]


def test_workers_hear_which_destinations_their_circuit_probes() -> None:
    destinations = Mock()
    DestinationWatch(MagicMock()).note(KNOWN, {"main": destinations})
    destinations.refresh.assert_called_once_with({"only": "down"}, frozenset({"only"}))


def test_what_waits_is_not_counted_in_every_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relay.claims.parking.time", Mock(monotonic=lambda: 1.0))
    database = MagicMock()
    watch = DestinationWatch(database)
    watch.note(KNOWN, {})
    watch.note(KNOWN, {})
    database.query.assert_called_once()
