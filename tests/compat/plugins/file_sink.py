"""A sink that appends to a file. Like all of this folder, it stands for somebody else's code, which follows the
manual of 1.25.2. It also runs with every earlier release, so that those can fill a database."""

import json
from pathlib import Path

from sinks import base
from sinks.base import DELIVERED, Reject, Retry, Sink, SinkOptions, SinkUnavailable

Defer = getattr(base, "Defer", None) or base.Hold


class FileOptions(SinkOptions):
    folder: str
    schedule: str = "relay"


class FileSink(Sink):
    """The end of a message's kind says how it fails, until the folder has a file `healed`."""

    Options = FileOptions

    @classmethod
    def schedule_ahead_s(cls, options):
        return None if options.schedule == "relay" else 900

    def send(self, batch):
        folder = Path(self.config.options.folder)
        if (folder / "down").exists():
            raise SinkUnavailable("the disk is down", unknown=False)
        outcomes, failed_keys, lines = [], set(), []
        for message in batch.messages:
            outcome = self._failure(message, (folder / "healed").exists())
            if self.config.ordered and message.key is not None and message.key in failed_keys:
                outcome = Retry("an earlier message of its key failed")
            if outcome is None:
                copy = {"id": str(message.message_id), "kind": message.kind, "data": message.data.decode("latin-1")}
                lines.append(json.dumps({**copy, "headers": message.headers}) + "\n")
            else:
                failed_keys.add(message.key)
            outcomes.append(outcome or DELIVERED)
        with (folder / f"{self.config.name}.jsonl").open("ab", buffering=0) as file:
            file.write("".join(lines).encode())
        return outcomes

    def _failure(self, message, healed):
        if message.kind.endswith(".flaky") and message.attempts == 1:
            return Retry("the first attempt fails")
        failures = {"bad": Reject("bad"), "later": Retry("later", after=3600), "held": Defer("missing", "a queue")}
        return None if healed else failures.get(message.kind.rpartition(".")[2])
