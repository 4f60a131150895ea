"""Reads text files and TOML as editors and shells save them, within limits on size and depth."""

from __future__ import annotations

import codecs
import re
import tomllib
import unicodedata
from pathlib import Path
from typing import Any, Final

from relay.config.key_paths import MAX_DEPTH
from sinks.basics.start_folder import START_FOLDER

BOM: Final = "\N{ZERO WIDTH NO-BREAK SPACE}"
"""The byte-order mark, as a character."""

# tomllib needs quadratic time and memory for the parts of a dotted key, so their number is checked before it runs.
_LONG_KEY: Final = re.compile(rf"""(?:\.[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+){{{MAX_DEPTH}}}""")
_POSITION: Final = re.compile(r"\(at line ([0-9]+), column ([0-9]+)\)$")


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


def encoding_of(start: bytes) -> str:
    """Return the codec for a text that begins with `start`: the one that its byte-order mark names, or else UTF-8.

    The codec drops the mark. Windows PowerShell writes UTF-16 for `>`.
    """
    if start.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    return "utf-16" if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"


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
        text = data.decode(encoding_of(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise BadText("UTF-8 text", f"another encoding in line {line}") from error
    if "\0" in text:
        raise BadText("UTF-8 text", "NUL characters, as in binary data or in UTF-16 without a byte-order mark")
    return text.replace("\r\n", "\n").replace("\r", "\n")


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
        raise BadText("TOML", f"an error: {error}{_hint(text, str(error))}") from error


def _hint(text: str, error: str) -> str:
    """Return advice for a TOML `error` whose cause is hard to see in an editor, or an empty string."""
    position = _POSITION.search(error)
    if position is None:
        return ""
    line = text.split("\n")[int(position[1]) - 1]
    character = line[int(position[2]) - 1 : int(position[2])]
    if not character.isascii():
        return f"; it has the character {unicodedata.name(character, f'U+{ord(character):04X}')} there"
    if re.match(r"""[^=#]*=\s*+[^\s"'\[{]""", line) and error.startswith(("Invalid value", "Expected newline")):
        return '; text needs quotes, as in history = "7d", and true and false are in lower case'
    return ""
