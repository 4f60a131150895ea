"""Reads the lines of a stream in batches, with bounded memory, for `relay publish KIND -` and `relay enqueue`."""

import os
import select
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from relay.config.text import BOM, Decoder

BATCH_LINES: Final = 1000
BATCH_CHARACTERS: Final = 4 * 2**20
"""A batch ends with the line that brings it to this length."""
BATCH_WAIT_S: Final = 1.0
"""The maximum time that a batch waits for more input, in seconds since its first line arrived."""
MAX_LINE_MIB: Final = 64
"""The longest line, in MiB of UTF-8. It is the default of a sink's `message_bytes`."""

_CHUNK_BYTES: Final = 2**16


class Line(NamedTuple):
    """A line of the input, without whitespace around it. The first line has the number 1."""

    number: int
    text: str


class BadLine(ValueError):
    """A line that is too long or cannot be decoded. `first_unwritten_line` is the first line that was not yielded."""

    def __init__(self, number: int, problem: str) -> None:
        super().__init__(f"line {number}: expected {problem}")
        self.first_unwritten_line = number


def batches(descriptor: int) -> Iterator[list[Line]]:
    """Yield the lines that are not blank from a file descriptor, in batches.

    Raises:
        BadLine: a line cannot be read. The batch that it would have joined is dropped.
    """
    splitter = _Splitter()
    batch = list[Line]()
    characters = 0
    deadline = 0.0
    try:
        while not splitter.ended:
            if batch:
                wait_s = max(deadline - time.monotonic(), 0)
                readable, _, _ = select.select([descriptor], [], [], wait_s)
                if not readable:
                    yield batch
                    batch = []
                    characters = 0
            for line in splitter.feed(os.read(descriptor, _CHUNK_BYTES)):
                if not batch:
                    deadline = time.monotonic() + BATCH_WAIT_S
                batch.append(line)
                characters += len(line.text)
                if len(batch) >= BATCH_LINES or characters >= BATCH_CHARACTERS:
                    yield batch
                    batch = []
                    characters = 0
    except BadLine as error:
        if batch:
            error.first_unwritten_line = batch[0].number
        raise
    if batch:
        yield batch


class _Splitter:
    """Decodes chunks of bytes, and splits them into lines at LF, CR LF or CR."""

    def __init__(self) -> None:
        self.ended = False
        # Invalid bytes become surrogates, so that `_add` can name their line.
        self._decoder = Decoder("surrogateescape")
        self._line_number = 1
        self._pieces: list[str] = []
        self._line_bytes = 0

    def feed(self, chunk: bytes) -> Iterator[Line]:
        """Yield the lines that `chunk` completes. An empty chunk is the end of the input."""
        self.ended = not chunk
        *complete, rest = self._decode(chunk).split("\n")
        if self.ended:
            complete.append(rest)
        for piece in complete:
            self._add(piece)
            # When files are joined with `cat`, a byte-order mark can appear at the start of any line.
            line = Line(self._line_number, "".join(self._pieces).removeprefix(BOM).strip(" \t\v\f"))
            self._line_number += 1
            self._pieces = []
            self._line_bytes = 0
            if line.text:
                yield line
        if not self.ended:
            self._add(rest)

    def _decode(self, chunk: bytes) -> str:
        try:
            return self._decoder.decode(chunk, final=self.ended)
        except UnicodeDecodeError:
            raise BadLine(
                self._line_number, "the encoding of the byte-order mark, got other bytes here or later"
            ) from None

    def _add(self, piece: str) -> None:
        try:
            self._line_bytes += len(piece.encode())
        except UnicodeEncodeError:
            raise BadLine(self._line_number, "UTF-8, got another encoding") from None
        if self._line_bytes > MAX_LINE_MIB * 2**20:
            raise BadLine(self._line_number, f"at most {MAX_LINE_MIB} MiB, got more")
        self._pieces.append(piece)
