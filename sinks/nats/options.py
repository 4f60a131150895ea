"""The NATS sink's settings, and the login arguments derived from them."""

import re
from pathlib import Path
from typing import Any, ClassVar, Final, Literal

from nats.aio.client import RawCredentials
from pydantic import field_validator

from sinks.base import BadOption
from sinks.shared.envelopes.cloudevents import Source
from sinks.shared.pipelined.options import BrokerOptions, Location, Scheme
from sinks.template import Template

_JWT: Final = re.compile(r"BEGIN NATS USER JWT-+\s+([\w.-]+)")
_SEED: Final = re.compile(r"^\s*(SU[A-Z2-7]{56})\s*$", re.MULTILINE)


class NatsOptions(BrokerOptions):
    """The settings of a NATS JetStream sink. See docs/sinks/nats.md.

    The scheme of `url` is `nats://`, or `tls://` to require TLS. `nats://TOKEN@host` logs in with a token. The sink
    tries the URL's servers in random order, and uses no others that the cluster announces.
    """

    schemes: ClassVar = {"nats": Scheme(4222, tls=False), "tls": Scheme(4222, tls=True)}
    url_forms: ClassVar = (
        "a NATS URL without a path or query: nats://user:password@host:port or nats://token@host:port (tls for TLS; "
        "host:port,host:port for a cluster; special characters percent-encoded)"
    )

    subject: Template
    """The template of each message's subject."""
    envelope: Literal["raw", "cloudevents", "cloudevents-structured"] = "raw"
    """The format in which a message is sent. See docs/sinks/envelopes.md."""
    source: Source = None
    """With a CloudEvents envelope, the events' attribute `source`."""
    credentials_file: str | None = None
    """A `.creds` file with a user's JWT and NKey seed, or a file with only the seed."""
    domain: str | None = None
    """The JetStream domain of the streams, if it differs from that of the servers in `url`, as with a leaf node."""
    inbox_prefix: str = "_INBOX"
    """The prefix of the subjects on which acknowledgements arrive. The user must be allowed to subscribe there."""
    tls_first: bool = False
    """True for a server with `handshake_first`, which expects TLS before it sends its greeting."""
    allow_loss: bool = False
    """True to publish even if a stream has interest retention and no consumer for the subject, or would delete unread
    messages when it is full. By default, the message waits in the outbox."""

    @classmethod
    def check_location(cls, location: Location) -> None:
        if location.path:
            raise ValueError("a path")

    @field_validator("domain")
    @classmethod
    def _check_domain(cls, domain: str | None) -> str | None:
        if domain is not None and not re.fullmatch(r"[^\s.*>]+", domain):
            raise ValueError('the name of a JetStream domain, such as "hub", without dots, spaces, * or >')
        return domain

    @field_validator("inbox_prefix")
    @classmethod
    def _check_inbox_prefix(cls, prefix: str) -> str:
        if not re.fullmatch(r"[\w-]+(?:\.[\w-]+)*", prefix, re.ASCII):
            raise ValueError("a subject of letters, digits, hyphens and underscores, without a dot at its end")
        return prefix

    def login(self) -> dict[str, Any]:
        """Return the arguments of nats-py's `connect` for the login and TLS, reading their files.

        Raises:
            BadOption: a file cannot be used, or the keys contradict each other.
        """
        location = self.location
        if self.tls_first and not location.tls:
            raise BadOption("tls_first", "no such key unless the url begins with tls://")
        arguments: dict[str, Any] = {"tls": self.tls_context(), "tls_handshake_first": self.tls_first}
        if location.password is None:
            arguments["token"] = location.user
        else:
            arguments |= {"user": location.user, "password": location.password}
        if self.credentials_file:
            arguments |= _read_credentials(self.credentials_file)
        return arguments


def _read_credentials(path: str) -> dict[str, Any]:
    expected = "a readable file with a user's NKey seed (SU…), such as a .creds file"
    try:
        text = Path(path).read_text(encoding="utf-8-sig", errors="replace")
    except OSError as error:
        raise BadOption("credentials_file", f"{expected} ({error.strerror})") from None
    jwt = _JWT.search(text)
    seed = _SEED.search(text)
    if seed is None:
        raise BadOption("credentials_file", expected)
    if jwt is None:
        return {"nkeys_seed_str": seed[1]}
    # Pass normalized text instead of the path, because nats-py keeps the CR of Windows line endings, and loops forever
    # on a file without a JWT.
    return {"user_credentials": RawCredentials(f"BEGIN NATS USER JWT\n{jwt[1]}\nBEGIN USER NKEY SEED\n{seed[1]}\n")}
