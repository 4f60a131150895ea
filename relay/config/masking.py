"""Masks secrets in text and settings before they are displayed or logged. Ambiguous values are masked too."""

import re
from collections.abc import Iterable
from typing import Any, Final

MASK: Final = "***"

_SECRET_NAME: Final = re.compile(
    r"(?i)pass|pwd|secret|token|key(?!_converter|_subject)|credential|jaas|user\.info|authorization|cookie"
)
_FILE_NAME: Final = re.compile(r"location|file|path|certs?$|bundle")
# Match up to the line's last "@", because a password that is not percent-encoded may contain "@", "/" and spaces.
_USERINFO: Final = re.compile(r"(?<=://)([^\s/?#:]*):.*@")
# A login that does not begin with "user:" is a password or a token, except to PostgreSQL. A path may have an "@",
# as in the Git URL of an installation hint.
_LONE_SECRET: Final = re.compile(
    r"(?i)(?<![\w+])(?!postgres|https?:|git\+|(?:unix|file):///)([\w+]++://)(?![^\s/?#:@]*+:).*@"
)
_HTTP_TOKEN: Final = re.compile(r"(?i)(https?://)[^:/?#@]++@(?:[^/?#]*@)?")
# A mistyped URL still contains its password.
_MALFORMED_USERINFO: Final = re.compile(r":.*@")
_MALFORMED_LONE_SECRET: Final = re.compile(r"^[^:]*@")
_MALFORMED_SETTING: Final = re.compile(r"(?i)^(\s*(?:pass|pwd|secret|token)\w*\s*:\s*)(?!//).+")
_SETTING: Final = r"((?:pass|pwd|secret|token)\w{0,200}+\s*+=\s*)"
_QUOTED: Final = r"""'(?:\\.|[^'\\])*'?|"(?:\\.|[^"\\])*"?"""
_IN_QUERY: Final = re.compile(rf"{_SETTING}(?:{_QUOTED}|[^\s&]+)", re.IGNORECASE)
_CONNINFO_VALUE: Final = re.compile(rf"(=\s*)(?:{_QUOTED}|(?:\\.|\S)+)")
_IN_CONNINFO: Final = re.compile(rf"{_SETTING}(?:{_QUOTED}|(?:\\.|\S)+)", re.IGNORECASE)
_HTTP_PATH: Final = re.compile(r"(?is)(https?://[^/?#]*+[/?#]).+")
# A webhook's URL with a mistyped scheme, or without one.
_MALFORMED_HTTP_PATH: Final = re.compile(r"(?is)^(\W*+(?:h[a-z]*+:?/++|(?=[\w-]++\.))[^/?#]++[/?#]).+")
# Matches a plausible parameter name. Any other text may be a token, or part of a password that is not percent-encoded.
_PARAMETER: Final = re.compile(r"([A-Za-z][A-Za-z_.-]{2,39})=")
_PUBLIC_URLS: Final = frozenset(["queue", "source"])
"""The settings whose HTTP URL is only a name: that of an SQS queue, and the source of CloudEvents."""


def mask_url(text: str) -> str:
    """Return `text` with the passwords in URLs (`redis://:***@host`) and `key=value` connection strings masked."""
    if "=" in text:
        text = (_IN_QUERY if "://" in text else _IN_CONNINFO).sub(rf"\1{MASK}", text)
    if "://" in text:
        text = _replace_userinfo(_LONE_SECRET, rf"\1{MASK}@", text)
        text = _replace_userinfo(_HTTP_TOKEN, rf"\1{MASK}@", text)
        return _replace_userinfo(_USERINFO, rf"\1:{MASK}@", text)
    return _MALFORMED_SETTING.sub(rf"\1{MASK}", _replace_userinfo(_MALFORMED_USERINFO, f":{MASK}@", text))


def _replace_userinfo(pattern: re.Pattern[str], replacement: str, text: str) -> str:
    # Past a line's last "@" nothing can match, but the search would take quadratic time to find that out.
    lines = (line.rpartition("@") for line in text.split("\n"))
    return "\n".join(pattern.sub(replacement, head + at_sign) + tail for head, at_sign, tail in lines)


def secret_name(name: str) -> bool:
    """Return whether `name` suggests that a setting or variable is secret: `sasl.password`, `DB_PASS`, `api_key`."""
    return _SECRET_NAME.search(name) is not None


def mask_wrong(names: Iterable[str], value: Any) -> Any:
    """Return an invalid setting's `value` masked for an error message. `names` are the keys that lead to it.

    Besides what `mask_value` masks, it masks all values of a URL's query and of a connection string, most client
    library options, and dashboard users' entries.

    A URL's query, a connection string or a client library's options may hold a secret under a mistyped name.
    """
    names = list(names)
    value = mask_value(names, value)
    if isinstance(value, dict):
        return {key: mask_wrong([*names, str(key)], child) for key, child in value.items()}
    if isinstance(value, list):
        return [mask_wrong(names, child) for child in value]
    if "client" in names and not isinstance(value, bool) and not _FILE_NAME.search(names[-1]):
        return MASK
    # A user's entry may be a password by mistake, as in: olga = "her password".
    if names[:2] == ["dashboard", "users"] and names[3:] not in (["role"], ["payloads"]):
        return MASK
    if not isinstance(value, str):
        return value
    is_url = bool(names) and names[-1].endswith(("url", "standbys"))
    if "://" in value or is_url:
        value = re.sub(r"(?<=\?).+", lambda query: _mask_query(query[0]), value, flags=re.DOTALL)
    if is_url and "://" not in value:
        return _CONNINFO_VALUE.sub(rf"\1{MASK}", _MALFORMED_LONE_SECRET.sub(f"{MASK}@", value))
    return value


def parameter_name(pair: str) -> str | None:
    """Return the name in a query's `name=value`, or None if it may be a part of a secret."""
    match = _PARAMETER.match(pair)
    return match[1] if match and "@" not in pair else None


def _mask_query(query: str) -> str:
    return "&".join(f"{name}={MASK}" if (name := parameter_name(pair)) else MASK for pair in query.split("&"))


def mask_value(names: Iterable[str], value: Any) -> Any:
    """Return `value` with its secrets masked. `names` are the names of the enclosing tables and of the setting.

    If a name suggests a secret, the value becomes `***`, unless it is None or a boolean. In other strings, the
    passwords of URLs and connection strings are masked, and so are the path and query of an HTTP URL, which are often a
    webhook's only secret.
    """
    names = list(names)
    if isinstance(value, dict):
        return {key: mask_value([*names, str(key)], child) for key, child in value.items()}
    if isinstance(value, (list, tuple)):
        return [mask_value(names, child) for child in value]
    if any(map(secret_name, names)) and value is not None and not isinstance(value, bool):
        return MASK
    return _mask_webhook(names, mask_url(value)) if isinstance(value, str) else value


def _mask_webhook(names: list[str], text: str) -> str:
    if names and names[-1] in _PUBLIC_URLS:
        return text
    if names[-1:] == ["url"] and names[0] in ("url", "endpoints"):
        text = _MALFORMED_HTTP_PATH.sub(rf"\1{MASK}", text)
    return _HTTP_PATH.sub(rf"\1{MASK}", text)
