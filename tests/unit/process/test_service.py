"""The decisions of `Service` at its start and end, without threads or a database."""

import gc
import weakref
from unittest.mock import Mock, patch

import pytest
from structlog.testing import capture_logs

from relay.config.load import load
from relay.errors import ActionRequired, DatabaseUnavailable
from relay.process import service as module
from relay.process.processes import ChildRelay, Report
from relay.process.service import Service
from relay.telemetry.http import HealthResult


@pytest.fixture
def service():
    settings = load(None, {"RELAY_DATABASE_URL": "postgresql://nowhere", "RELAY_SINKS": '{"main": {"type": "memory"}}'})
    return Service(settings, lambda: settings, drain=True)


def test_an_error_of_the_drain_check_ends_in_a_graceful_stop(service):
    service._http = Mock()
    service._wait_for_database, service._start_threads, service._finish = Mock(), Mock(), Mock()
    service._supervisor.began = True
    with (
        patch.object(module, "signals"),
        patch.object(module, "tune_garbage_collector"),
        patch("relay.process.drain.is_drained", side_effect=ActionRequired("permission denied")),
        pytest.raises(ActionRequired),
    ):
        service.run()
    service._finish.assert_called_once()
    service._http.close.assert_called_once()


@pytest.mark.parametrize(("error", "tries"), [(DatabaseUnavailable("away"), 1), (ActionRequired("denied"), 3)])
def test_an_abort_during_an_outage_waits_for_one_claim_and_not_for_each(service, error, tries):
    service._context.sinks["main"] = Mock()
    service._context.leases = Mock(active=lambda: [Mock(claim=Mock(sink="main", messages=[1]))] * 3)
    with patch.object(module, "new_queue") as new_queue, capture_logs() as events:
        new_queue().release.side_effect = error
        service._release_claims()
    assert [event["code"] for event in events] == ["claim_not_released"] * tries


def test_health_is_that_of_the_worst_running_process(service):
    health, child = service._health, ChildRelay(7, Mock())
    service._supervisor.began = True
    service._parent.children.append(child)
    assert (health.live().good, health.ready().detail["state"]) == (True, "starting")
    live = HealthResult(False, {"stuck": ["heartbeat"], "thread_ended": True})
    child.report = Report(live, HealthResult(False, {"state": "no sink can deliver"}), [])
    assert health.live() == (False, {"stuck": ["process 7: heartbeat"], "thread_ended": True})
    assert health.ready() == child.report.ready
    child.code = 0  # It has drained.
    assert (health.live().good, health.ready().good) == (True, True)


def test_a_relay_that_drains_asks_for_no_notifications(service):
    """Other relays would stand by for one that is about to end."""
    service._listener, service._drain = Mock(is_listening=True), False
    assert service._can_listen()
    service._drain = True
    assert not service._can_listen()


def test_a_running_relay_frees_old_garbage(service, monkeypatch):
    """Such as a broker's client that served for hours, and was replaced after an outage."""
    clients = [Mock()]
    clients[0].itself, replaced = clients[0], weakref.ref(clients[0])
    monkeypatch.setattr(module, "FULL_COLLECTION_INTERVAL_S", 0.0)

    def signals():
        yield False
        gc.collect()  # The client is now in the oldest generation.
        clients.clear()
        yield False
        yield True

    service._wait_for_signal = Mock(side_effect=signals())
    service._wait_for_stop()
    assert replaced() is None
