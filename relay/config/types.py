"""The value types of settings. A validator's `ValueError` describes the expected value."""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Annotated, Final

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict
from psycopg.pq import Conninfo
from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field

from relay.config.masking import parameter_name
from relay.config.postgres_url import libpq_url
from sinks import quantities

NAME: Final = re.compile(r"[a-z0-9_-]{1,63}")
"""The valid names of sinks, adoptions and services."""
SERVICE_FORM: Final = 'a service name of 1 to 63 characters from a-z, 0-9, "_" and "-"'

_EXPECTED_FORMS: Final = "a PostgreSQL connection string, postgresql://user@host/database or key=value"
_ENCODING_HINT: Final = (
    'percent-encode a password, such as %40 for "@", or write ${NAME}, which is encoded where it stands'
)
_QUOTING_HINT: Final = r"write values with spaces as 'a b', in these \' for ' and \\ for \, or ${NAME}"
_OTHER_SCHEME: Final = re.compile(r"(?!postgres(?:ql)?://)\s*[^=\s]*://")
# The part of a libpq error that quotes the input. The `"="` of libpq's own wording is excluded.
_QUOTED: Final = re.compile(r'(?<![="])"(?!=")(.*)"', re.DOTALL)


class Frozen(BaseModel):
    """The base class of configuration tables: immutable, and with unknown keys rejected."""

    # Defaults are validated too: a default lease may be too short for a configured send time-out.
    model_config = ConfigDict(extra="forbid", frozen=True, validate_default=True)


def _connection_string(raw_url: str) -> str:
    url = libpq_url(raw_url)
    if not url.strip() or _OTHER_SCHEME.match(url):
        raise ValueError(_EXPECTED_FORMS)
    try:
        problem = _misparse_problem(url, conninfo_to_dict(url))
    except ProgrammingError as error:
        problem = _explain_libpq_error(str(error), url)
    if problem:
        raise ValueError(f"{_EXPECTED_FORMS} ({problem})")
    return url


def server_name(url: str) -> str:
    """Return `host:port` of a valid connection string, which names the server without any secret."""
    parts = conninfo_to_dict(url)
    return f"{parts.get('host') or parts.get('hostaddr') or parts.get('service') or 'local'}:{parts.get('port', 5432)}"


def _misparse_problem(url: str, parts: Mapping[str, object]) -> str | None:
    """Return a problem text if part of the password in `url` seems to have been parsed as host or port; else None.

    `parts` is the parsed `url`. Connection errors would show such a host or port.
    """
    host, port = str(parts.get("host", "")), str(parts.get("port", ""))
    if "://" not in url:
        return 'a ";" in the host; put spaces between the pairs' if ";" in host else None
    if "@" in host:
        return f'an "@" in the host; {_ENCODING_HINT}'
    return None if re.fullmatch(r"[\d,]*", port) else f"a port that is not a number; {_ENCODING_HINT}"


def _explain_libpq_error(text: str, url: str) -> str:
    """Return libpq's error `text` with a remedy, and without the quoted input, which may be part of a password."""
    quoted_input = _QUOTED.search(text)
    reason = (
        _QUOTED.sub("…", text)
        .strip()
        .removesuffix(" in connection info string")
        .removesuffix(": …")
        .replace("option …", "option")
    )
    names = ", ".join(f'"{name}"' for name in _refused_parameters(url))
    description = f"{reason}: {names}" if names else reason
    keywords = [option.keyword.decode() for option in Conninfo.get_defaults()]
    close_matches = get_close_matches(quoted_input[1], keywords, n=1) if quoted_input else []
    if reason in ("invalid URI query parameter", "invalid connection option"):
        if close_matches:
            return f'{description}; the nearest is "{close_matches[0]}"'
        return f"{description}; use libpq's parameters, such as sslmode"
    return f"{description}; {_ENCODING_HINT if '://' in url else _QUOTING_HINT}"


def _refused_parameters(url: str) -> Iterator[str]:
    """Yield the names of the parameters in the query of `url` that libpq refuses."""
    if "://" not in url:
        return
    _, _, after_login = url.rpartition("@")
    for pair in after_login.partition("?")[2].split("&"):
        try:
            conninfo_to_dict(f"postgresql://?{pair}")
        except ProgrammingError:
            if name := parameter_name(pair):
                yield name


def _whole_number(value: object) -> object:
    """Refuse a boolean, and remove the commas from a number as the product prints it: `"1,000"`."""
    if isinstance(value, bool):
        raise ValueError("a whole number")
    return value.replace(",", "") if isinstance(value, str) and re.fullmatch(quantities.NUMBER, value) else value


def _positive(seconds: float) -> float:
    if seconds <= 0:
        raise ValueError("a duration above zero")
    return seconds


Url = Annotated[
    str,
    AfterValidator(_connection_string),
    Field(description="a PostgreSQL connection string here or in RELAY_DATABASE_URL"),
]
Seconds = Annotated[quantities.Seconds, AfterValidator(_positive)]
Size = quantities.Size
Count = Annotated[int, BeforeValidator(_whole_number), Field(ge=1, le=quantities.LARGEST)]
CountOrZero = Annotated[int, BeforeValidator(_whole_number), Field(ge=0, le=quantities.LARGEST)]
Shards = Annotated[int, BeforeValidator(_whole_number), Field(ge=1, le=1024)]
Bucket = Annotated[int, BeforeValidator(_whole_number), Field(ge=0, le=100)]
Lower = BeforeValidator(lambda value: value.lower() if isinstance(value, str) else value)
"""A validator that converts a string to lower case."""
