"""Reads text and TOML as editors and shells save them, within limits on size and depth."""

import codecs
import io
import re
import tomllib
from pathlib import Path
from typing import Any, Final

from relay.config.key_paths import MAX_DEPTH
from sinks.basics.start_folder import START_FOLDER

BOM: Final = "\N{ZERO WIDTH NO-BREAK SPACE}"
"""The byte-order mark, as a character."""

# No codec of Python's chooses among all of these. The mark of UTF-32 comes first, as it can begin like that of UTF-16.
_ENCODINGS: Final = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8-sig",
}

# tomllib needs quadratic time and memory for the parts of a dotted key, so their number is checked before it runs.
_LONG_KEY: Final = re.compile(rf"""(?:\.[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+){{{MAX_DEPTH}}}""")


class BadText(ValueError):
    """Text that cannot be read. `expected` and `got` are the parts of the error message."""

    def __init__(self, expected: str, got: str) -> None:
        super().__init__(f"expected {expected}, got {got}")
        self.expected = expected
        self.got = got


class TooDeep(BadText):
    """A document with more than `MAX_DEPTH` levels."""

    def __init__(self) -> None:
        super().__init__(f"at most {MAX_DEPTH} levels of tables and lists", "more")


def _encoding_of(start: bytes) -> str:
    return next((encoding for mark, encoding in _ENCODINGS.items() if start.startswith(mark)), "utf-8")


class Decoder:
    """Decodes chunks of bytes in the encoding that their byte-order mark names, or else as UTF-8.

    It drops the mark, and gives `\\n` for every line break. `errors` is as for `bytes.decode`.
    """

    def __init__(self, errors: str = "strict") -> None:
        self._errors = errors
        self._start = b""
        self._decoder: io.IncrementalNewlineDecoder | None = None

    def decode(self, chunk: bytes, *, final: bool) -> str:
        if self._decoder is None:
            chunk = self._start = self._start + chunk
            # A pipe may deliver the mark in pieces.
            if not final and any(mark.startswith(chunk) for mark in _ENCODINGS):
                return ""
            decoder = codecs.getincrementaldecoder(_encoding_of(chunk))(self._errors)
            self._decoder = io.IncrementalNewlineDecoder(decoder, translate=True)
        return self._decoder.decode(chunk, final)


def read_text(path: Path, max_mib: int) -> str:
    """Return the text of a file or pipe without a byte-order mark, and with `\\n` for every line break.

    Raises:
        OSError: the file cannot be read.
        BadText: the file is larger than `max_mib` MiB, or is not text. The error does not quote its content.
    """
    with open(START_FOLDER.locate(path), "rb") as file:
        data = file.read(max_mib * 2**20 + 1)
    if len(data) > max_mib * 2**20:
        raise BadText(f"at most {max_mib} MiB", "more")
    try:
        text = Decoder().decode(data, final=True)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise BadText("UTF-8 text", f"another encoding in line {line}") from None
    if "\0" in text:
        raise BadText("UTF-8 text", "NUL characters, as in binary data or in UTF-16 without a byte-order mark")
    return text


def rewrite_text(path: Path, text: str) -> None:
    """Replace the text of a file that `read_text` accepts, and keep its encoding and its CR LF line endings."""
    data = path.read_bytes()
    encoding = _encoding_of(data)
    path.write_text(text, encoding, newline="\r\n" if "\r\n" in data.decode(encoding) else "\n")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document.

    Raises:
        TooDeep: the document is nested too deeply to be parsed.
        BadText: the document is not valid TOML.
    """
    if _LONG_KEY.search(text):
        raise TooDeep
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise TooDeep from None
    except ValueError as error:
        # The errors of tomllib quote keys and control characters, but no value, which could be a secret.
        raise BadText("TOML", f"an error: {error}") from error
