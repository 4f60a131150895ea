"""Parses a Redis URL, which names one server, sentinels or a cluster. docs/sinks/redis.md lists the forms.

A login before the hosts and a query with options of redis-py apply to every server.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Literal
from urllib.parse import SplitResult, unquote, urlsplit

from pydantic import AfterValidator, Field
from redis.connection import parse_url

from sinks.base import BadClient, SinkOptions

Address = tuple[str, int]
Kind = Literal["server", "sentinel", "cluster"]

_SENTINEL_PORT = 26379
_SERVER_PORT = 6379


@dataclass(frozen=True, slots=True)
class Location:
    kind: Kind
    options: Mapping[str, Any]
    """Options of redis-py for every connection to a server."""
    addresses: tuple[Address, ...] = ()
    """The addresses of the sentinels, or of the cluster's nodes."""
    service: str = ""
    """The name under which the sentinels monitor the primary."""
    lone_login: str = field(default="", repr=False)
    """A login without a colon. It is the password, as for redis-cli and Sidekiq, unless an option gives that."""

    def __str__(self) -> str:
        """Describe the servers and the database, without login and options, in a canonical form."""
        database = self.options.get("db", 0)
        if self.kind == "server":
            address = self.options.get("path") or f"{self.options.get('host')}:{self.options.get('port', _SERVER_PORT)}"
            return f"redis {address}/{database}"
        hosts = ",".join(sorted(f"{host}:{port}" for host, port in self.addresses))
        return f"redis {self.kind} {hosts}/{self.service}/{database}"

    def is_same_database(self, other: Location) -> bool:
        """Return whether both URLs name the same database. One shared sentinel or node is enough."""
        if str(self) != str(replace(other, addresses=self.addresses)):
            return False
        return self.kind == "server" or not {*self.addresses}.isdisjoint(other.addresses)

    def overridden_by(self, client: Mapping[str, Any]) -> Location:
        """Return this location with the database and address from a sink's `client` table, which take precedence.

        Raises:
            BadClient: a blank `db` would select database 0, although the URL names another.
        """
        if client.get("db") == "" and self.options.get("db"):
            raise BadClient({"db": "a number, because it replaces the database of the URL"})
        names = ("db", "host", "port", "path") if self.kind == "server" else ("db",)
        overrides = {name: client[name] for name in names if client.get(name, "") != ""}
        return replace(self, options={**self.options, **overrides})


def parse(url: str) -> Location:
    """Parse a Redis URL. Raises `ValueError` if it is malformed."""
    url = _normalize_scheme(url.strip())
    parts = urlsplit(url)
    transport, _, kind = parts.scheme.partition("+")
    if not kind:
        _check_server(parts)
        return _location("server", url)
    login, _, hosts = parts.netloc.rpartition("@")
    path = [unquote(step) for step in parts.path.split("/")[1:]]
    match kind, path:
        case "sentinel", [service] if service:
            return _multi_host_location("sentinel", f"{transport}://{login}@/0?{parts.query}", hosts, service)
        case "sentinel", [service, db] if service and db.isdecimal():
            return _multi_host_location("sentinel", f"{transport}://{login}@/{db}?{parts.query}", hosts, service)
        case "cluster", [] | [""] | ["0"]:
            return _multi_host_location("cluster", f"{transport}://{login}@/0?{parts.query}", hosts)
        case _:
            raise ValueError(parts.scheme)


def _normalize_scheme(url: str) -> str:
    """Replace Valkey's and Celery's URL schemes with the equivalents that redis-py knows."""
    scheme, separator, rest = url.partition("://")
    scheme = re.sub("^valkey", "redis", scheme.lower())
    if scheme == "redis+socket":
        scheme = "unix"
        rest = re.sub(r"(?<=[?&])virtual_host=", "db=", rest)
    return f"{scheme}{separator}{rest}"


def _check_server(parts: SplitResult) -> None:
    """Refuse a malformed URL that redis-py would accept, silently using its default host, port or database."""
    if parts.scheme == "unix":
        return
    # A "#" or a "?" in a password that was not percent-encoded ends the host.
    if parts.fragment or re.fullmatch(r":\d*", parts.netloc):
        raise ValueError("a host")
    if not re.fullmatch(r"/?|/\d+/?", unquote(parts.path)):
        raise ValueError("the number of a database")


def _multi_host_location(kind: Kind, url: str, hosts: str, service: str = "") -> Location:
    port = _SENTINEL_PORT if kind == "sentinel" else _SERVER_PORT
    return _location(kind, url, tuple(_parse_address(host, port) for host in hosts.split(",")), service)


def _location(kind: Kind, url: str, addresses: tuple[Address, ...] = (), service: str = "") -> Location:
    parts = urlsplit(url)
    options = parse_url(url)
    if parts.username and parts.password is None:
        # redis-py takes it for a user's name.
        return Location(kind, options, addresses, service, lone_login=options.pop("username"))
    return Location(kind, options, addresses, service)


def _parse_address(text: str, default_port: int) -> Address:
    parts = urlsplit(f"//{text}")
    if not parts.hostname or "@" in text:
        raise ValueError("a host")
    return parts.hostname, parts.port or default_port


def _validate_url(url: str) -> str:
    try:
        parse(url)
    except ValueError as error:
        # Do not pass the error's text on, because it may quote the URL with its password.
        if parameter := re.match(r"Invalid value for \W(\w+)\W in connection URL", str(error)):
            raise ValueError(f'a Redis URL with a valid value for the parameter "{parameter[1]}"') from None
        raise ValueError(
            "a Redis URL: redis://host:port/0 (the number of a database), redis+sentinel://host:port,host:port/service/0,"
            " redis+cluster://host:port,host:port (each with rediss for TLS) or unix://path"
        ) from None
    return url


def no_cluster(name: str) -> AfterValidator:
    """Return a validator that refuses a Redis Cluster URL, with the error "`name` does not work on a Redis Cluster"."""

    def check(url: str) -> str:
        if parse(url).kind == "cluster":
            raise ValueError(f"one server or sentinels: {name} does not work on a Redis Cluster")
        return url

    return AfterValidator(check)


RedisUrl = Annotated[str, AfterValidator(_validate_url), Field(repr=False)]


class RedisOptions(SinkOptions):
    """Configuration keys of every sink that writes to Redis."""

    url: RedisUrl
    """The URL of one Redis server, of sentinels or of a cluster.

    Its scheme is `redis://`, `rediss://` (TLS), `unix://`, `redis+sentinel://` or `redis+cluster://`.
    """
    wait_replicas: int | None = Field(default=None, ge=0)
    """The number of replicas that must confirm a batch before it counts as delivered (`WAIT`).

    By default, all that could be promoted: those that the sentinels or the cluster name, or that a single server lists
    as online. With `allow_loss`, the default is 0.
    """
    allow_loss: bool = False
    """True to send messages even if Redis is seen to be able to lose them. By default, they wait in the outbox.

    It covers an `allkeys-*` eviction policy, replicas that have not confirmed, a stream's `maxlen`, and a queue that
    BullMQ 5 has paused.
    """

    @property
    def fixed_replicas(self) -> int | None:
        """The number of replicas that must confirm each batch; None if it is all that could be promoted."""
        if self.wait_replicas is None and self.allow_loss:
            return 0
        return self.wait_replicas
