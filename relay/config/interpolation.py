"""Expands `${NAME}` (an environment variable) and `${file:/run/secrets/name}` (a file's content) in configured strings.

Inside a URL or a `key=value` connection string, the inserted text is escaped for its position, so a password may
contain any character.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import date, time
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from relay.config.key_paths import KeyPath, too_deep
from relay.config.masking import MASK, mask_url, secret_name
from relay.config.text import BOM, BadText, TooDeep, parse_toml, read_text

MAX_SECRET_MIB: Final = 1
"""The largest file that `${file:…}` reads, in MiB. A Kubernetes Secret has the same limit."""

MAX_REFERENCES: Final = 100
"""The maximum number of references in one string."""

_REFERENCE: Final = re.compile(r"\$\$\{|\$\{([^}]*)\}")
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_FILE: Final = "file:"
_SCHEME: Final = re.compile(r"\s*(?:jdbc:|r2dbc:)?[A-Za-z][A-Za-z0-9_+.-]*://")
_QUOTED_URL: Final = re.compile(rf"""(["'])({_SCHEME.pattern}.*)\1""")
_VERBATIM: Final = re.compile(
    r"(?i)(pass(word|wd|phrase)?|pwd|secret|(access|api|secret)_?key|token|user\.info|^sql|^where)$"
)
_CONNINFO_KEY: Final = re.compile(r"(?:^|\s)\w++\s*+=\s*+'?$")
_PARTIAL_NAME: Final = re.compile(r"(?:[\w.:/@+-]|\{[\w.:-]*+\})*+")
"""The start of a name, a template or a URL. Unlike in JSON or SQL, quotes that follow it have no meaning."""
_MARKER: Final = "\0"
"""Marks the position of one reference in a string."""
_ADDRESS_PART: Final = re.compile(
    rf"^{_SCHEME.pattern}(?:[^/?#]*[:@/])?{_MARKER}(?![^/]*@)(?:[:/?]|$)"
    rf"|\b(?:host|port|dbname)\s*+=\s*+'?{_MARKER}'?(?:\s|$)"
)
"""Matches if the marker stands for the whole host, port or database of a URL or a connection string."""


class BadReference(ValueError):
    """A `${…}` reference that cannot be resolved. `expected` and `got` are the parts of the error message."""

    def __init__(self, expected: str, got: str) -> None:
        super().__init__(expected, got)
        self.expected = expected
        self.got = got


def check_limits(value: Any) -> None:
    """Raise `BadText` if a part of the configuration is too deep, has too many references, or cannot be printed."""
    if too_deep(value):
        raise TooDeep
    if any(text.count("${") > MAX_REFERENCES for text in strings_of(value)):
        raise BadText(f"at most {MAX_REFERENCES} references ${{…}} in one string", "more")
    try:
        json.dumps(value, ensure_ascii=False, default=str).encode()
    except UnicodeEncodeError:  # Python reads the invalid bytes of a variable as surrogates.
        raise BadText("UTF-8 text", "another encoding") from None
    except ValueError:
        raise BadText("a shorter number", "one with thousands of digits") from None


def strings_of(value: Any) -> Iterator[str]:
    """Yield the string values in `value`, at any depth."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, (dict, list)):
        for child in value.values() if isinstance(value, dict) else value:
            yield from strings_of(child)


def referenced(value: Any) -> set[str]:
    """Return the text inside each `${…}` in the strings of `value`."""
    return {name for text in strings_of(value) for name in _REFERENCE.findall(text) if name}


def trimmed(text: str) -> str:
    """Return a variable's or a secret file's text without a byte-order mark, and without line breaks at its end."""
    return text.removeprefix(BOM).rstrip("\r\n")


def parse_value(text: str) -> Any:
    """Parse an environment variable's text as a TOML value, or else as a JSON object or array.

    Anything else, and a TOML date or time, is returned as the text itself.

    Raises:
        BadText: the value breaks a limit of `check_limits`.
    """
    value: Any = text
    try:
        document = parse_toml(f"value = {text}")
        if list(document) == ["value"] and not isinstance(document["value"], (date, time)):
            value = document["value"]
    except TooDeep:
        raise
    except BadText:
        try:
            value = json.loads(text) if text.lstrip()[:1] in ("{", "[") else text
        except RecursionError:
            raise TooDeep from None
        except ValueError:
            pass
    check_limits(value)
    return value


def parsed_or_text(text: str) -> Any:
    """Return the result of `parse_value`, or `text` if parsing fails. Booleans are accepted in any letter case."""
    try:
        return parse_value(text.lower() if text.strip().lower() in ("true", "false") else text)
    except BadText:
        return text


def unquoted(text: str) -> str:
    """Remove the quotes around a value. Unlike a shell, `docker --env-file` keeps them."""
    if url := _QUOTED_URL.fullmatch(text):
        return url[2]
    value = parsed_or_text(text)
    return value if isinstance(value, str) else text


def variable_text(env: Mapping[str, str], name: str) -> str:
    """Return a variable's text without the quotes and line ending of an env file; empty if the variable is unset."""
    return unquoted(trimmed(env.get(name, "")))


def is_address_part(reference: str, value: str) -> bool:
    """Return whether `reference` supplies the whole host, port or database in the string `value`."""
    marked_value = _REFERENCE.sub(lambda match: _MARKER if match[1] == reference else "x", value)
    return bool(_ADDRESS_PART.search(marked_value))


def is_verbatim(path: KeyPath) -> bool:
    """Return whether the setting is a password or SQL, in which quotes may be a part of the value."""
    if not path:
        return False
    *tables, key = path
    return "secret_headers" in tables or "stay_if" in tables or bool(_VERBATIM.search(str(key)))


def interpolate(value: Any, resolve: Callable[[str, KeyPath], str], path: KeyPath = (), *, escape: bool = True) -> Any:
    """Return `value` with each `${reference}` in its strings, at any depth, replaced by `resolve(reference, path)`.

    `path` is the location of `value` in the configuration; `resolve` gets the path of each string. `$${` stands for a
    literal `${`. Inserted text is not searched for references. Inside a URL or connection string it is escaped, unless
    `escape` is false, which is for results that are only displayed. In those, a password is masked.
    """
    if isinstance(value, dict):
        return {key: interpolate(child, resolve, (*path, key), escape=escape) for key, child in value.items()}
    if isinstance(value, list):
        return [interpolate(child, resolve, (*path, index), escape=escape) for index, child in enumerate(value)]
    if not isinstance(value, str):
        return value

    def replace(match: re.Match[str]) -> str:
        if match[1] is None:
            return "${"
        text = resolve(match[1], path)
        # Replace other references by a placeholder, so that their punctuation is not taken for the URL's.
        before = _REFERENCE.sub("x", value[: match.start()])
        after = _REFERENCE.sub("x", value[match.end() :])
        is_password = _MARKER not in mask_url(before + _MARKER + after)
        if not (is_password or is_verbatim(path)) and _is_unquoted_after(before, match[1], path):
            text = unquoted(text)
        if escape:
            return _escaped(text, before, after, path)
        # Mask now, because the end of an unescaped password cannot be found later.
        return MASK if is_password else text

    return _REFERENCE.sub(replace, value)


def _is_unquoted_after(before: str, reference: str, path: KeyPath) -> bool:
    """Return whether the quotes around a reference's text are removed, if the reference follows `before`."""
    # Later in a string, quotes may belong to a secret, or to an SQL identifier of an adoption.
    if before and (secret_name(reference) or path[:1] == ("adopt",)):
        return False
    return bool(_PARTIAL_NAME.fullmatch(before)) or _is_conninfo_value(before, path)


def _is_conninfo_value(before: str, path: KeyPath) -> bool:
    """Return whether a value of a `key=value` connection string starts after `before`."""
    is_connection_string = path[:1] in (("database",), ("watchdog",)) or (
        path[:1] == ("dashboard",) and str(path[-1]).endswith("url")
    )
    return is_connection_string and bool(_CONNINFO_KEY.search(before))


def _escaped(text: str, before: str, after: str, path: KeyPath) -> str:
    """Escape a reference's `text` for its position between `before` and `after` in a URL or connection string."""
    if scheme := _SCHEME.match(before):
        return _escape_in_url(text, before[scheme.end() :], after)
    if not _is_conninfo_value(before, path):
        return text
    is_in_quotes = re.sub(r"\\.", "", before).count("'") % 2 == 1
    if not text and after[:1].isspace() and not is_in_quotes:
        return "''"  # libpq would otherwise read the next parameter as this value.
    return re.sub(r"([\s'\\])", r"\\\1", text)


def _escape_in_url(text: str, before: str, after: str) -> str:
    """Escape a reference's `text` inside a URL. `before` is the part between `://` and the reference."""
    if "?" in before or "#" in before:
        # Directly after "?" or "&", the reference may hold whole parameters.
        return text if before[-1] in "?&" else quote(text, safe="")
    if "/" in before:
        return quote(text, safe="/")
    if "@" in re.split(r"[/?#]", after)[0]:
        # If the reference is all that precedes "@", it may hold "user:password".
        is_whole_login = not before and after.startswith("@")
        return quote(text, safe=":" if is_whole_login else "")
    return unquoted(text)  # A host, or several.


def look_up(reference: str, env: Mapping[str, str]) -> str:
    """Return the value of `reference`, the text inside `${…}`: a variable of `env` or, for `file:PATH`, a file's text.

    Line breaks at its end are removed.

    Raises:
        BadReference: the variable is not set or is no text, the file cannot be read, or the reference is malformed.
    """
    if reference.startswith(_FILE):
        return _read_secret_file(reference.removeprefix(_FILE))
    if not _NAME.fullmatch(reference):
        raise BadReference("${NAME} or ${file:/path} ($${ for a plain ${)", f"${{{reference}}}")
    if reference not in env:
        raise BadReference(f"the environment variable {reference} to be set", "nothing")
    try:
        env[reference].encode()
    except UnicodeEncodeError:
        raise BadReference(f"UTF-8 text in the environment variable {reference}", "another encoding") from None
    return trimmed(env[reference])


def show(reference: str, env: Mapping[str, str]) -> str:
    """Return the text to display for `reference`, the inside of a `${…}`: the value of that variable in `env`.

    Files, and variables that are named like secrets, give `***`. Any other unset variable stays `${NAME}`.
    """
    is_secret = reference.startswith(_FILE) or secret_name(reference)
    return MASK if is_secret else trimmed(env.get(reference, f"${{{reference}}}"))


def _read_secret_file(name: str) -> str:
    try:
        return trimmed(read_text(Path(name), MAX_SECRET_MIB))
    except BadText as error:
        raise BadReference(f"{error.expected} in the file {name}", error.got) from error
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else None
        raise BadReference(f"a readable file {name}", reason or "an invalid path") from error
