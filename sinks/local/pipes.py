"""Pipes that call a function when a read reaches their end."""

import io
import os
from collections.abc import Buffer, Callable
from typing import IO, Any


def watch_end(pipe: IO[Any], bufsize: int | None, on_end: Callable[[], None]) -> IO[Any]:
    """Return a replacement for a pipe that nobody has read yet. An exception from `on_end` makes the read fail.

    Args:
        bufsize: the argument of the `Popen` that has opened the pipe.
    """
    if type(pipe) is io.TextIOWrapper:
        encoding = pipe.encoding
        errors = pipe.errors
        return io.TextIOWrapper(watch_end(pipe.detach(), bufsize, on_end), encoding, errors)
    if type(pipe) is io.BufferedReader:
        buffer_size = bufsize if bufsize and bufsize > 1 else io.DEFAULT_BUFFER_SIZE
        return io.BufferedReader(_RawPipe(pipe.detach(), on_end), buffer_size)
    if type(pipe) is io.FileIO:
        return _RawPipe(pipe, on_end)
    return pipe  # Another library's own kind of file, such as gevent's.


class _RawPipe(io.FileIO):
    """Takes the place of a raw file, and closes it. The layers for text and buffering read through these methods."""

    def __init__(self, file: io.RawIOBase, on_end: Callable[[], None]) -> None:
        with file:
            super().__init__(os.dup(file.fileno()))
        self._on_end = on_end

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or size < 0:
            return self.readall()
        return io.RawIOBase.read(self, size)  # Unlike the method of `FileIO`, this calls `readinto`.

    def readall(self) -> bytes:
        data = super().readall()
        self._on_end()
        return data

    def readinto(self, buffer: Buffer, /) -> int:
        count = super().readinto(buffer)
        if count == 0 and memoryview(buffer).nbytes:
            self._on_end()
        return count
