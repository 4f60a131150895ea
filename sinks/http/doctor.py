"""The checks of `relay doctor` for HTTP endpoints. They only connect, because a request might have side effects."""

import socket
import ssl
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

from yarl import URL

from sinks.contract.options import tls_context
from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.http.errors import describe
from sinks.http.options import Endpoint, HttpOptions
from sinks.http.url import UrlTemplate

MAX_CONNECTIONS: Final = 64

_kind: Final = partial(BuiltInKind.on_page, "http")

UNREACHABLE: Final = _kind(
    "http_unreachable",
    "problem",
    "The messages for this endpoint wait in the outbox.",
    "Correct its url, start its server, or name the issuer of its certificate in ca_file.",
    when="The host name does not resolve, the connection fails, or the certificate is not trusted.",
)
UNKNOWN: Final = _kind(
    "http_endpoint_unknown",
    "problem",
    "These messages wait in the outbox until the endpoint is configured.",
    "Add it to the sink's endpoints, or cancel its messages.",
    when="Messages name an endpoint that is not configured.",
    check="Compare the name in the finding with the sink's `endpoints` in `relay config show`.",
)
UNENCRYPTED: Final = _kind(
    "http_unencrypted",
    "advice",
    "Anybody on the way can read the payloads and the credentials.",
    "Use an https:// URL.",
    when="An endpoint on another host has an `http://` URL.",
    check="Find out whether your network encrypts the traffic, as a service mesh or a VPN may do.",
)
ANONYMOUS: Final = _kind(
    "http_anonymous",
    "advice",
    "The receiver cannot tell the relay's requests from anybody else's.",
    "Set signing_secrets, secret_headers or cert_file.",
    when="Requests carry no signature or credentials.",
    check="If the endpoint's URL contains a secret, you can ignore this advice.",
)


def examine_endpoints(
    options: HttpOptions, endpoints: Mapping[str, Endpoint], backlog: Backlog, seconds: float
) -> Iterator[Finding]:
    """Yield the findings about a sink's endpoints, within about `seconds`."""
    for name in backlog.destinations:
        if name not in endpoints:
            yield UNKNOWN.found(f'messages wait for endpoint "{name}", which is not configured')
    origins: dict[str, URL] = {}
    for name, endpoint in endpoints.items():
        url = UrlTemplate(endpoint.url)
        origins[name] = url.origin
        if url.origin.scheme == "http" and not _is_local(url.origin.raw_host or ""):
            yield UNENCRYPTED.found(f'endpoint "{name}" is at {url.origin}')
        logs_in = url.login or "authorization" in map(str.lower, endpoint.headers)
        if not (endpoint.signing_secrets or endpoint.secret_headers or options.cert_file or logs_in):
            yield ANONYMOUS.found(f'endpoint "{name}" gets requests without a signature or credentials')
    if options.proxy:
        yield NOT_CHECKED.found("the connections to the endpoints: they go through a proxy")
        return
    context = tls_context(options.ca_file, options.cert_file, options.key_file)
    with ThreadPoolExecutor(MAX_CONNECTIONS) as pool:
        errors = {origin: pool.submit(_connect, origin, context, seconds / 2) for origin in set(origins.values())}
        for name, origin in origins.items():
            if error := errors[origin].result():
                yield UNREACHABLE.found(f'endpoint "{name}" at {origin}: {error}')


def _connect(origin: URL, context: ssl.SSLContext, timeout: float) -> str | None:
    """Connect, with TLS if the origin has it. Return the error, or None."""
    try:
        with socket.create_connection((origin.raw_host, origin.port or 0), timeout) as connection:
            if origin.scheme == "https":
                context.wrap_socket(connection, server_hostname=origin.raw_host).close()
    except OSError as error:
        return describe(error)
    return None


def _is_local(host: str) -> bool:
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"
