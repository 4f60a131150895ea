"""Pipes that call a function when a read reaches their end."""

import io
import os
from collections.abc import Buffer, Callable
from typing import IO, Any


def watch_end(pipe: IO[Any], on_end: Callable[[], None]) -> IO[Any]:
    """Return a replacement for a pipe that nobody has read yet. An exception from `on_end` makes the read fail."""
    if type(pipe) is io.TextIOWrapper:
        encoding = pipe.encoding
        errors = pipe.errors
        return io.TextIOWrapper(watch_end(pipe.detach(), on_end), encoding, errors)
    if type(pipe) is io.BufferedReader:
        return io.BufferedReader(watch_end(pipe.detach(), on_end))  # type: ignore[arg-type, type-var]
    if type(pipe) is io.FileIO:
        with pipe:
            return _RawPipe(os.dup(pipe.fileno()), on_end)
    return pipe  # Another library's own kind of file, such as gevent's.


class _RawPipe(io.FileIO):
    """A raw file whose reads all go through `readinto`, as those of `RawIOBase` do."""

    def __init__(self, descriptor: int, on_end: Callable[[], None]) -> None:
        super().__init__(descriptor)
        self._on_end = on_end

    def read(self, size: int | None = -1, /) -> bytes:
        return io.RawIOBase.read(self, -1 if size is None else size)

    def readall(self) -> bytes:
        return io.RawIOBase.readall(self)

    def readinto(self, buffer: Buffer, /) -> int:
        count = super().readinto(buffer)
        if count == 0 and memoryview(buffer).nbytes:
            self._on_end()
        return count
