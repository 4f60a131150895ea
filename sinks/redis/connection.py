"""One connection to Redis, for one sender. redis-py's own retries are off: the relay alone sends again."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from relay.basics.private_parts import private_parts
from sinks.base import BadClient, BadOption, SinkConfig, SinkUnavailable
from sinks.contract.options import check_files
from sinks.redis.errors import describe, refused
from sinks.redis.url import Address, Location
from sinks.shared.tls_hints import TlsHints

with private_parts("redis"):
    _ = redis.Connection()._sock  # This does not connect.

Argument = bytes | str | int

SENTINEL_TIMEOUT_S: Final = 1.0
"""The wait for a sentinel's reply, in seconds, as long as enough of the sentinels are that fast."""
_TLS_HINTS: Final = TlsHints("redis", "rediss", "client.ssl_ca_certs", "client.ssl_certfile and ssl_keyfile")


class RedisConnection:
    """A connection to one Redis server, for requests that are already encoded in RESP.

    It fails with `SinkUnavailable`, whose `unknown` says whether the server may have executed them.
    """

    def __init__(self, pool: redis.ConnectionPool) -> None:
        self.pool = pool
        self.peer: str | None = None
        """The IP address of the connected server; None without a TCP connection."""
        self._has_connected = False

    def open(self) -> None:
        """Connect, unless connected already. Raises `SinkUnavailable` if it cannot be reached now."""
        self.pool.release(self._connect())

    def call(self, *requests: bytes) -> list[Any]:
        """Send packed requests (see `request`) in a pipeline, and return their replies. An error reply to any but the
        first request is returned, not raised.

        Raises:
            SinkUnavailable: there is no answer, or the server refused the first request. The connection is dropped, so
                that the next call looks the address up again and logs in again: a demoted primary keeps its sockets
                open.
            redis.exceptions.NoScriptError: the script is not loaded; nothing was done.
        """
        connection = self._connect()
        left = answered = False
        try:
            connection.send_packed_command(requests[:1])
            left = True
            connection.send_packed_command(requests[1:], check_health=False)
            answers = [connection.read_response()]
            answered = True
            return answers + [_read_reply(connection) for _ in requests[1:]]
        except redis.exceptions.NoScriptError:
            if len(requests) > 1:
                connection.disconnect()
            raise
        except redis.RedisError as error:
            connection.disconnect()
            # A partly sent request is never executed: the server waits for its last byte.
            unknown = answered or (left and not refused(error))
            raise SinkUnavailable(describe(error), unknown=unknown) from error
        finally:
            self.pool.release(connection)

    def _connect(self) -> Any:
        try:
            connection = self.pool.get_connection()
        except redis.RedisError as error:
            reason = describe(error)
            if not self._has_connected:
                uses_tls = issubclass(self.pool.connection_class, redis.SSLConnection)
                reason = _TLS_HINTS.explain_first_connection(reason, uses_tls=uses_tls)
            raise SinkUnavailable(reason, unknown=False) from error
        self.peer, self._has_connected = _peer(connection), True
        return connection

    def drop(self) -> None:
        """Close the connection; the next call makes a new one."""
        self.peer = None
        self.pool.disconnect()


def _peer(connection: Any) -> str | None:
    try:
        name = connection._sock.getpeername()  # redis-py has no other way to ask
    except (AttributeError, OSError):
        return None
    return str(name[0]) if isinstance(name, tuple) else None


def _read_reply(connection: Any) -> Any:
    try:
        return connection.read_response()
    except redis.ResponseError as error:
        return error


def pairs(answer: list[Any] | dict[Any, Any]) -> dict[Any, Any]:
    """Return a map reply as a dict. RESP2 sends it as a flat list of names and values."""
    return answer if isinstance(answer, dict) else dict(zip(answer[::2], answer[1::2], strict=True))


def request(*arguments: Argument) -> bytes:
    """Encode a command in RESP."""
    return b"*%d\r\n%b" % (len(arguments), bulks(arguments))


def bulk(argument: Argument) -> bytes:
    """Encode one argument as a bulk string (RESP, https://redis.io/docs/latest/develop/reference/protocol-spec/).

    Packed here and not by redis-py: a batch has up to a dozen arguments a message, and this takes a third of the time.
    """
    data = argument if isinstance(argument, bytes) else str(argument).encode()
    return b"$%d\r\n%b\r\n" % (len(data), data)


def bulks(arguments: Iterable[Argument]) -> bytes:
    return b"".join(map(bulk, arguments))


def pool_at(place: Location, config: SinkConfig, address: Address | None = None) -> redis.ConnectionPool:
    """Return a connection pool for a URL's server, or for its node at `address`. Raises `ValueError` if redis-py
    refuses an option of `client`, and `BadOption` for one of the URL's query."""
    try:
        return _pool_at(place, config, address)
    except ValueError as error:
        name = _refused_parameter(place, config, str(error))
        if name is None:
            raise
        # With an "@" in the query, the name may be a part of a password that was not percent-encoded.
        query = [value for key, value in place.options.items() if key not in ("username", "password")]
        shown = f'the parameter "{name}"' if name.isidentifier() and "@" not in str(query) else "a parameter"
        fault = "names no readable file" if isinstance(error, BadClient) else "has a name or value that it refuses"
        raise BadOption("url", f"a URL that redis-py takes ({shown} {fault})") from None


def _refused_parameter(place: Location, config: SinkConfig, problem: str) -> str | None:
    """Return the parameter of the URL without which `problem` goes away, if there is one."""
    for name in sorted(place.options.keys() - {"connection_class", "path"}):
        others = {other: value for other, value in place.options.items() if other != name}
        try:
            _pool_at(replace(place, options=others), config, None)
        except ValueError as error:
            if str(error) == problem:
                continue
        return name
    return None


def _pool_at(place: Location, config: SinkConfig, address: Address | None) -> redis.ConnectionPool:
    given = _given_options(place, config)
    given.pop("sentinel_kwargs", None)
    if address is not None:
        given |= {"host": address[0], "port": address[1]}
    options = {"protocol": 2, "socket_keepalive": True, **given, **_timeout_options(config.send_timeout)}
    if "path" in options:  # a Unix socket has no such option
        del options["socket_keepalive"]
    return _checked(lambda: redis.ConnectionPool(**options, redis_connect_func=_greet, decode_responses=False))


def sentinel_pools(
    place: Location, config: SinkConfig, longest_s: float = SENTINEL_TIMEOUT_S
) -> list[redis.ConnectionPool]:
    """Return a connection pool for each of a URL's sentinels. Their login and TLS options are in
    `client.sentinel_kwargs`. Raises `ValueError` if redis-py does not know an option."""
    given = _given_options(place, config)
    tls = {name: value for name, value in given.items() if name.startswith("ssl")}
    if "connection_class" in place.options:
        tls["ssl"] = True
    # All of them together must leave time for the primary itself.
    timeouts = _timeout_options(min(longest_s, config.send_timeout / (len(place.addresses) + 1)))
    options = {"protocol": 2, **tls, **given.get("sentinel_kwargs", {}), **timeouts, "decode_responses": False}

    def pool(host: str, port: int) -> redis.ConnectionPool:
        return _checked(lambda: redis.Redis(host, port, **options).connection_pool)

    return [pool(*address) for address in place.addresses]


def _given_options(place: Location, config: SinkConfig) -> dict[str, Any]:
    """Return the options of redis-py from the URL's query and from `client`."""
    given = {**place.options, **config.client}
    if isinstance(verify := given.get("ssl_cert_reqs"), str):
        # Celery's URLs say CERT_NONE, where redis-py wants "none".
        given["ssl_cert_reqs"] = verify.lower().removeprefix("ssl.").removeprefix("cert_")
    return given


def _checked(make: Callable[[], redis.ConnectionPool]) -> redis.ConnectionPool:
    try:
        pool = make()
        pool.connection_class(**pool.connection_kwargs)
    except (TypeError, ValueError, redis.RedisError) as error:
        raise ValueError(f"options that redis-py knows, in client or in the URL ({error})") from None
    check_files(pool.connection_kwargs, ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile"))
    return pool


def _timeout_options(timeout: float) -> dict[str, Any]:
    return {"socket_timeout": timeout, "socket_connect_timeout": timeout, "retry": Retry(NoBackoff(), 0)}


def _greet(connection: Any) -> None:
    """Run redis-py's handshake and a PING, so that a server that is loading or needs a login refuses before it gets a
    batch."""
    connection.on_connect()
    connection.send_command("PING", check_health=False)
    # A denied PING still proves that the server is up. Missing permissions show in the first send.
    with suppress(redis.exceptions.NoPermissionError):
        connection.read_response()
