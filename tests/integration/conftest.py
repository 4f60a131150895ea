"""What tests of whole relays share."""

from __future__ import annotations

import pytest

from tests.harness import outbox
from tests.harness.cutover import PATIENT


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leases and time-outs that outlast a stall of the machine, for tests that count copies and wait for neither."""
    monkeypatch.setattr(outbox, "QUICK", {**outbox.QUICK, **PATIENT})
