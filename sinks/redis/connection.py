"""One sender's connection to Redis. redis-py's retries are disabled, because only the relay may resend."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from relay.basics.private_api import private_api
from sinks.base import BadClient, BadOption, SinkConfig, SinkUnavailable
from sinks.contract.options import check_files
from sinks.redis.errors import describe, refused
from sinks.redis.url import Address, Location
from sinks.shared.tls_hints import TlsHints

with private_api("redis"):
    _ = redis.Connection()._sock  # This does not connect.

Argument = bytes | str | int

SENTINEL_TIMEOUT_S: Final = 1.0
"""The timeout for a sentinel's reply, in seconds. It is raised if too few sentinels reply that quickly."""
_TLS_HINTS: Final = TlsHints("redis", "rediss", "client.ssl_ca_certs", "client.ssl_certfile and ssl_keyfile")


class RedisConnection:
    """A connection to one Redis server, for requests that are already encoded in RESP.

    Failures raise `SinkUnavailable`, whose `unknown` says whether the server may have executed the requests.
    """

    def __init__(self, pool: redis.ConnectionPool) -> None:
        self.pool = pool
        self.peer: str | None = None
        """The IP address of the connected server; None without a TCP connection."""
        self._has_connected = False

    def open(self) -> None:
        """Connect, unless connected already. Raises `SinkUnavailable` if it cannot be reached now."""
        self.pool.release(self._connect())

    def call(self, *requests: bytes, follow_up: Callable[[Any], bytes | None] | None = None) -> list[Any]:
        """Send packed requests (see `request`) in a pipeline, and return their replies. An error reply to any but the
        first request is returned, not raised.

        Args:
            follow_up: makes one more request, or None, from the first reply. It goes over the same socket, which a
                second call would not guarantee.

        Raises:
            SinkUnavailable: there is no answer, or the server refused the first request. The connection is dropped, so
                that the next call looks the address up again and logs in again: a demoted primary keeps its sockets
                open.
            redis.exceptions.NoScriptError: the script is not loaded; nothing was done.
        """
        connection = self._connect()
        was_sent = was_answered = False
        try:
            connection.send_packed_command(requests[:1])
            was_sent = True
            connection.send_packed_command(requests[1:], check_health=False)
            replies = [connection.read_response()]
            was_answered = True
            replies += [_read_reply(connection) for _ in requests[1:]]
            if follow_up and (last_request := follow_up(replies[0])):
                connection.send_packed_command([last_request], check_health=False)
                replies.append(_read_reply(connection))
            return replies
        except redis.exceptions.NoScriptError:
            if len(requests) > 1:
                connection.disconnect()
            raise
        except redis.RedisError as error:
            connection.disconnect()
            # A partly sent request is never executed: the server waits for its last byte.
            unknown = was_answered or (was_sent and not refused(error))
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
        self.peer = _peer_address(connection)
        self._has_connected = True
        return connection

    def drop(self) -> None:
        """Close the connection; the next call makes a new one."""
        self.peer = None
        self.pool.disconnect()


def _peer_address(connection: Any) -> str | None:
    try:
        name = connection._sock.getpeername()  # redis-py has no public API for this.
    except AttributeError, OSError:
        return None
    return str(name[0]) if isinstance(name, tuple) else None


def _read_reply(connection: Any) -> Any:
    try:
        return connection.read_response()
    except redis.ResponseError as error:
        return error


def pairs(reply: list[Any] | dict[Any, Any]) -> dict[Any, Any]:
    """Return a map reply as a dict. RESP2 sends it as a flat list of names and values."""
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def request(*arguments: Argument) -> bytes:
    """Encode a command in RESP."""
    return b"*%d\r\n%b" % (len(arguments), bulks(arguments))


def bulk(argument: Argument) -> bytes:
    """Encode one argument as a bulk string (RESP, https://redis.io/docs/latest/develop/reference/protocol-spec/).

    This is three times as fast as redis-py's encoder, which matters with up to a dozen arguments per message.
    """
    data = argument if isinstance(argument, bytes) else str(argument).encode()
    return b"$%d\r\n%b\r\n" % (len(data), data)


def bulks(arguments: Iterable[Argument]) -> bytes:
    return b"".join(map(bulk, arguments))


def pool_at(location: Location, config: SinkConfig, address: Address | None = None) -> redis.ConnectionPool:
    """Return a connection pool for a URL's server, or for its node at `address`.

    Raises `ValueError` if redis-py refuses an option in `client`, and `BadOption` if it refuses a URL parameter.
    """
    try:
        return _build_pool(location, config, address)
    except ValueError as error:
        name = _refused_parameter(location, config, str(error))
        if name is None:
            raise
        # With an "@" in the query, the name may be a part of a password that was not percent-encoded.
        query = [value for key, value in location.options.items() if key not in ("username", "password")]
        label = f'the parameter "{name}"' if name.isidentifier() and "@" not in str(query) else "a parameter"
        problem = "names no readable file" if isinstance(error, BadClient) else "has a name or value that it refuses"
        raise BadOption("url", f"a URL that redis-py takes ({label} {problem})") from None


def _refused_parameter(location: Location, config: SinkConfig, problem: str) -> str | None:
    """Return the URL parameter that causes `problem`, if any, by leaving out each parameter in turn."""
    for name in sorted(location.options.keys() - {"connection_class", "path"}):
        other_options = {key: value for key, value in location.options.items() if key != name}
        try:
            _build_pool(replace(location, options=other_options), config, None)
        except ValueError as error:
            if str(error) == problem:
                continue
        return name
    return None


def _build_pool(location: Location, config: SinkConfig, address: Address | None) -> redis.ConnectionPool:
    user_options = _user_options(location, config)
    user_options.pop("sentinel_kwargs", None)
    if address is not None:
        user_options |= {"host": address[0], "port": address[1]}
    options = {"protocol": 2, "socket_keepalive": True, **user_options, **_timeout_options(config.send_timeout)}
    if "path" in options:  # Unix sockets have no keepalive option.
        del options["socket_keepalive"]
    return _validated_pool(
        lambda: redis.ConnectionPool(**options, redis_connect_func=_handshake, decode_responses=False)
    )


def sentinel_pools(
    location: Location, config: SinkConfig, max_timeout_s: float = SENTINEL_TIMEOUT_S
) -> list[redis.ConnectionPool]:
    """Return a connection pool for each of a URL's sentinels. Their login and TLS options are in
    `client.sentinel_kwargs`. Raises `ValueError` if redis-py does not know an option."""
    user_options = _user_options(location, config)
    tls = {name: value for name, value in user_options.items() if name.startswith("ssl")}
    if "connection_class" in location.options:
        tls["ssl"] = True
    # Even if every sentinel times out, part of `send_timeout` must remain for the primary.
    timeouts = _timeout_options(min(max_timeout_s, config.send_timeout / (len(location.addresses) + 1)))
    options = {"protocol": 2, **tls, **user_options.get("sentinel_kwargs", {}), **timeouts, "decode_responses": False}

    def pool(host: str, port: int) -> redis.ConnectionPool:
        return _validated_pool(lambda: redis.Redis(host, port, **options).connection_pool)

    return [pool(*address) for address in location.addresses]


def _user_options(location: Location, config: SinkConfig) -> dict[str, Any]:
    """Return the options of redis-py from the URL's query and from `client`."""
    _check_numbers(config.client)
    user_options = {**location.options, **config.client}
    if location.lone_login:
        user_options.setdefault("username" if "password" in user_options else "password", location.lone_login)
    verify = user_options.get("ssl_cert_reqs")
    if isinstance(verify, str):
        # Celery's URLs say CERT_NONE, where redis-py wants "none".
        user_options["ssl_cert_reqs"] = verify.lower().removeprefix("ssl.").removeprefix("cert_")
    return user_options


def _check_numbers(client: Mapping[str, Any]) -> None:
    """Raise `BadClient` for a text in place of a number, which redis-py would notice only on connecting."""
    for name in ("db", "health_check_interval", "socket_read_size"):
        value = client.get(name)
        if not isinstance(value, str) or not value:
            continue
        if name != "db" or not value.isdecimal():
            raise BadClient({name: "a number without a unit"})


def _validated_pool(make_pool: Callable[[], redis.ConnectionPool]) -> redis.ConnectionPool:
    try:
        pool = make_pool()
        pool.connection_class(**pool.connection_kwargs)
    except (TypeError, ValueError, redis.RedisError) as error:
        raise ValueError(f"options that redis-py knows, in client or in the URL ({error})") from None
    check_files(pool.connection_kwargs, ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile"))
    return pool


def _timeout_options(timeout: float) -> dict[str, Any]:
    return {"socket_timeout": timeout, "socket_connect_timeout": timeout, "retry": Retry(NoBackoff(), 0)}


def _handshake(connection: Any) -> None:
    """Run redis-py's handshake and a PING, so that a server that is loading or needs a login refuses before it gets a
    batch."""
    connection.on_connect()
    connection.send_command("PING", check_health=False)
    # A denied PING still proves that the server is up. Missing permissions show in the first send.
    with suppress(redis.exceptions.NoPermissionError):
        connection.read_response()
