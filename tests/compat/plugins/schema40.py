"""A handler as an application wrote it for the release of schema 40."""

import json
from pathlib import Path

from sinks.local import Reject, Retry


def handle(message):
    """The end of a message's kind says how it fails, until the current folder has a file `healed`."""
    if not Path("healed").exists():
        if message.kind.endswith(".bad"):
            raise Reject("bad")
        if message.kind.endswith(".later"):
            raise Retry("later", after=3600)
    with Path("billing.jsonl").open("ab", buffering=0) as file:
        file.write(json.dumps({"data": message.data.decode(), "attempts": message.attempts}).encode() + b"\n")
