"""The job that probes unavailable destinations, without a database."""

from unittest.mock import MagicMock, Mock

from structlog.testing import capture_logs

from relay.claims.outages.destinations import Destinations
from relay.maintenance.destinations import DestinationProbes, KnownDestination
from relay.runtime import timers
from tests.harness.clock import replace_time

KNOWN = [KnownDestination("main", "only", "down", failures=1, by_circuit=True)]


def test_workers_learn_which_destinations_their_circuit_probes():
    destinations = Mock()
    DestinationProbes(MagicMock(), lambda: {"main": destinations}).refresh(KNOWN)
    destinations.refresh.assert_called_once_with({"only": "down"}, frozenset({"only"}))


def test_waiting_messages_are_counted_every_ten_seconds_and_logged_every_minute(monkeypatch):
    database = Mock(run=lambda _: 0)
    database.query.return_value = [("main", "only", "down", 5.0, 7)]
    probes = DestinationProbes(database, lambda: {"main": Destinations()})
    probes.refresh(KNOWN)
    logged = []
    for second in range(100):
        replace_time(monkeypatch, timers, monotonic=Mock(return_value=second))
        with capture_logs() as events:
            probes.run()
        logged += [(second, event["waiting"]) for event in events]
    assert database.query.call_count == 10
    assert logged == [(10, 7), (70, 7)]
