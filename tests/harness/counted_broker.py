"""A third party's broker that a local sink can consume. It never hands a message out, and tells only their number."""

import os
from pathlib import Path

from sinks.base import DELIVERED, Sink, SinkOptions
from sinks.contract.sources import CannotRewind, Consumable, Measurement, Source


class CountedOptions(SinkOptions):
    messages: int
    retention_seconds: float | None = None
    """Without it, the source has only the methods that the first release of sources had."""
    calls: Path | None = None
    """A file that gets a line for each question about the lag."""


class OldSource(Source):
    def __init__(self, options, owner):
        self.options, self.owner = options, owner

    def fetch(self, most, wait_s):
        self.owner.wake.wait(wait_s)
        return ()

    def acknowledge(self, records, *, are_stored=False):
        raise AssertionError("it has handed out no record")

    def close(self):
        pass

    def lag(self):
        if self.options.calls:
            with self.options.calls.open("a") as file:
                print(os.getpid(), file=file)
        return self.options.messages

    def rewind(self, to_ms):
        raise CannotRewind("it keeps no log")


class ExpiringSource(OldSource):
    def measure(self):
        return Measurement(self.lag(), retention_seconds=self.options.retention_seconds)


class CountedSink(Sink[CountedOptions], Consumable):
    Options = CountedOptions

    def send(self, batch):
        return [DELIVERED] * len(batch.messages)

    def source(self, subscription, owner):
        options = self.config.options
        return (ExpiringSource if options.retention_seconds else OldSource)(options, owner)


def install(folder, monkeypatch):
    """Make `counted` a type of sinks, in this process. Return the variables that do the same for others."""
    metadata = folder / "plugins" / "counted-1.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: counted\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(f"[outbox_relay.sinks]\ncounted = {__name__}:CountedSink\n")
    monkeypatch.syspath_prepend(metadata.parent)
    return {"PYTHONPATH": os.pathsep.join([str(metadata.parent), os.getenv("PYTHONPATH", "")])}
