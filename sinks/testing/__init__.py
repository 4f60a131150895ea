"""The contract suite for built-in and custom sinks. It needs pytest, which you must install separately.

Read `contract.py` first. `fenced.py` adds the tests for sinks whose broker refuses a stale sender.
"""

from sinks.testing.contract import SinkContract
from sinks.testing.fenced import FencedSinkContract
from sinks.testing.messages import CLAIMED_US, CREATED_US, PAYLOADS, Received, batch, message

__all__ = [
    "CLAIMED_US",
    "CREATED_US",
    "PAYLOADS",
    "FencedSinkContract",
    "Received",
    "SinkContract",
    "batch",
    "message",
]
