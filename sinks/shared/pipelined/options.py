"""The configuration keys that both brokers have: the URL of the servers, and the files for TLS."""

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple
from urllib.parse import unquote, urlsplit

from pydantic import Field, field_validator

from sinks.base import BadOption, SinkOptions
from sinks.contract.options import tls_context


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Scheme(NamedTuple):
    port: int
    """The default port."""
    tls: bool


@dataclass(frozen=True, slots=True)
class Location:
    """The parts of a broker's URL, without percent-encoding."""

    addresses: tuple[Address, ...]
    tls: bool
    path: str
    """The text after the first slash."""
    user: str | None = field(repr=False)
    password: str | None = field(repr=False)

    @property
    def servers(self) -> str:
        """The addresses as text, equal for URLs that list them in different orders."""
        return ",".join(sorted(map(str, self.addresses)))


def parse_url(url: str, schemes: Mapping[str, Scheme]) -> Location:
    """Parse `scheme://login@host:port,host:port/path`, or several whole URLs that differ only in their hosts, joined by
    commas or semicolons. Raises `ValueError` for anything else; its text may quote the password.
    """
    first, *others = [_parse_one(text, schemes) for text in re.split(r"\s*[,;]\s*(?=\w+://)", url.strip())]
    common_parts = (first.tls, first.path, first.user, first.password)
    if any((other.tls, other.path, other.user, other.password) != common_parts for other in others):
        raise ValueError("URLs that differ in more than their hosts")
    return Location(tuple(address for location in (first, *others) for address in location.addresses), *common_parts)


def _parse_one(url: str, schemes: Mapping[str, Scheme]) -> Location:
    # Refuse an unencoded "/", "?" or "#" in a password. A URL parser would stop there, and read the user as the host.
    match = re.fullmatch(r"(\w+)://(?:([^/?#]*)@)?([^/?#@]+)(?:/([^?#@]*))?", url)
    if match is None or match[1].lower() not in schemes:
        raise ValueError("no URL")
    scheme = schemes[match[1].lower()]
    user, colon, password = (match[2] or "").partition(":")
    addresses = []
    for text in match[3].split(","):
        parts = urlsplit(f"//{text.strip()}")
        if not parts.hostname or " " in parts.hostname:
            raise ValueError("no host")
        addresses.append(Address(parts.hostname, parts.port or scheme.port))
    login = unquote(user) if match[2] else None, unquote(password) if colon else None
    return Location(tuple(addresses), scheme.tls, unquote(match[4] or ""), *login)


class BrokerOptions(SinkOptions):
    """Configuration keys of every `PipelinedSink`."""

    schemes: ClassVar[Mapping[str, Scheme]]
    url_forms: ClassVar[str]
    """A description of the valid URLs."""

    url: str = Field(repr=False)
    """The URL of one server, or of several of one cluster: `SCHEME://user:password@host:port,host:port`."""
    ca_file: str | None = None
    """A PEM file of the certificate authorities to trust, in place of the system's."""
    cert_file: str | None = None
    """A PEM file with the client's certificate."""
    key_file: str | None = None
    """A PEM file with the key of `cert_file`, if it is not in that file. It must not be encrypted."""

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str) -> str:
        try:
            cls.check_location(parse_url(url, cls.schemes))
        except ValueError:
            raise ValueError(cls.url_forms) from None
        return url

    @classmethod
    def check_location(cls, location: Location) -> None:
        """Raise `ValueError` if the URL has a part that this broker cannot use."""

    @property
    def location(self) -> Location:
        return parse_url(self.url, self.schemes)

    def tls_context(self) -> ssl.SSLContext | None:
        """Read the TLS files, and return a context that verifies the server; None if the URL does not ask for TLS.

        Raises:
            BadOption: a file cannot be used, or is given without TLS.
        """
        if not self.location.tls:
            tls_scheme = next(name for name, scheme in self.schemes.items() if scheme.tls)
            for name in ("ca_file", "cert_file", "key_file"):
                if getattr(self, name) is not None:
                    raise BadOption(name, f"no such key unless the url begins with {tls_scheme}://")
            return None
        if self.key_file and not self.cert_file:
            raise BadOption("key_file", "no such key without cert_file")
        return tls_context(self.ca_file, self.cert_file, self.key_file)
