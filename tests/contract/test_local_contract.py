"""The suite over Python functions, in threads and in child processes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Literal

import pytest

from sinks.base import Message, Reject, Retry, Sink, SinkConfig
from sinks.local.options import LocalOptions
from sinks.local.sink import LocalSink
from sinks.testing import Received, SinkContract, batch, message
from tests.harness import local_handlers


class TestLocalThreads(SinkContract):
    executor: Literal["thread", "process"] = "thread"
    one_step = 1
    works_long = True

    @pytest.fixture(autouse=True)
    def _folder(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv(local_handlers.FOLDER, str(tmp_path))
        self.folder = tmp_path

    def make(self, *, ordered: bool = False) -> Sink:
        handlers = {"*": "tests.harness.local_handlers:take"}
        options = LocalOptions(handlers=handlers, executor=self.executor, concurrency=3)
        return LocalSink(SinkConfig("jobs", options, ordered=ordered))

    def received(self) -> Sequence[Received]:
        return [
            Received(note["message_id"], note["kind"], note["data"].encode("latin-1"))
            for note in local_handlers.notes(self.folder)
        ]

    def unsendable(self, message: Message) -> Message:
        return message._replace(headers={"bad": True})

    @contextmanager
    def outage(self) -> Iterator[None]:
        down = self.folder / "down"
        down.touch()
        yield
        down.unlink()


class TestLocalProcesses(TestLocalThreads):
    executor = "process"


HOOKED = """
from pathlib import Path
from sinks.local import Reject

def job(message):
    raise Reject() if message.id == 2 else KeyError(message.id)

async def report(error, message):
    Path(f"reported {message.id}").write_text(repr(error))
    if message.id == 3:
        raise SystemExit
"""


@pytest.mark.parametrize("executor", ["thread", "process"])
def test_error_hook_gets_the_exception_and_changes_no_outcome(
    executor: Literal["thread", "process"], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "hooked.py").write_text(HOOKED)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    options = LocalOptions(handlers={"*": "hooked:job"}, executor=executor, on_error="hooked:report")
    with closing(LocalSink(SinkConfig("jobs", options))) as sink:
        sink.open()
        outcomes = sink.send(batch([message(number) for number in (1, 2, 3)]))
    assert [type(outcome) for outcome in outcomes] == [Retry, Reject, Retry]
    assert "on_error failed too: SystemExit" in repr(outcomes[2])
    assert sorted(file.read_text() for file in tmp_path.glob("reported *")) == ["KeyError(1)", "KeyError(3)"]
