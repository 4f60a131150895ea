"""What the listener says of a connection that takes its probe without an error, and never passes it on."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from relay.process import listener
from relay.runtime.shutdown import Shutdown


def test_a_probe_that_is_swallowed_and_a_queue_that_fills_are_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "PROBE_TIMEOUT_S", 0.0)
    stopping = Shutdown()
    # One round, whether it ends by closing the connection or by waking the workers.
    database = Mock(pooled=False, close=stopping.stop)
    database.query.return_value = [(listener.ALARMING_USAGE, None, False)]
    context = Mock(database=Mock(return_value=database), shutdown=stopping, pool=Mock(needs_room=False))
    one = listener.Listener(context, Mock(wake_all=stopping.stop), lambda: 0, Mock())
    with capture_logs() as events:
        one.run()
    assert not one.is_listening
    assert [event["code"] for event in events] == ["notification_queue_filling", "notifications_unavailable"]
