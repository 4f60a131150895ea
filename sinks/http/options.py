"""The HTTP sink's configuration keys."""

import base64
import os
import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

from pydantic import AfterValidator, BeforeValidator, Field, ValidationInfo, field_validator
from pydantic_core import PydanticKnownError

from sinks.base import BadClient, BadOption, SinkConfig, SinkOptions
from sinks.basics.start_folder import START_FOLDER
from sinks.http.url import UrlTemplate
from sinks.shared.envelopes.cloudevents import Source
from sinks.template import Template

SHORTEST_KEY_BYTES: Final = 16
ENDPOINT_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
ENDPOINT_NAMES: Final = "1 to 63 letters, digits, dots, hyphens and underscores, beginning with a letter or a digit"

_URL_OR_ENDPOINTS: Final = "either a URL or a table of endpoints"
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_HEADER_VALUE: Final = re.compile(r"[ -~]*")
_RESERVED: Final = re.compile(
    r"(?i)host|connection|content-length|content-encoding|transfer-encoding|accept-encoding|te|trailer|upgrade|expect"
    r"|idempotency-key|(?:webhook|outbox|ce)-.*"
)
"""Matches the names of the headers that the sink or HTTP itself needs."""


def signing_key(secret: str) -> bytes:
    """Return the key of a Standard Webhooks secret. Raises `ValueError` if it is malformed or too short."""
    text = secret.removeprefix("whsec_").rstrip("=")
    try:
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        key = b""
    if len(key) < SHORTEST_KEY_BYTES:
        raise ValueError(f'secrets of the form "whsec_" and at least {SHORTEST_KEY_BYTES} bytes in base64')
    return key


def _check_secrets(text: str) -> str:
    keys = [signing_key(secret) for secret in text.split()]
    # An empty file must not turn signing off.
    if not keys:
        raise ValueError("at least one secret")
    return text


def _as_list(value: Any) -> Any:
    # Validate before wrapping, so that the error names the key without a list index.
    return [_check_secrets(value)] if isinstance(value, str) else value


def _check_headers(headers: Mapping[str, Template | str]) -> Mapping[str, Template | str]:
    for name, value in headers.items():
        if not _HEADER_NAME.fullmatch(name):
            raise ValueError("names that HTTP allows for a header")
        if _RESERVED.fullmatch(name):
            raise ValueError(f'no header "{name}": the sink controls it')
        if not _HEADER_VALUE.fullmatch(str(value)):
            raise ValueError(f'one line of printable ASCII for "{name}"')
    return headers


def _check_url(url: str) -> str:
    UrlTemplate(url)
    return url


def _check_proxy(url: str) -> str:
    if not re.fullmatch(r"https?://[^/?#]+/?", url.strip()):
        raise ValueError('a URL such as "http://proxy:3128"')
    if any(ord(character) > 255 for text in UrlTemplate(url).login or () for character in text):
        raise ValueError("a user and a password in Latin-1, in which they are sent to the proxy")
    return url


def _check_file(path: str) -> str:
    file = START_FOLDER.locate(path)
    if not (os.path.isfile(file) and os.access(file, os.R_OK)):
        raise ValueError("a file that can be read")
    return path


def _check_names(endpoints: Mapping[str, Endpoint]) -> Mapping[str, Endpoint]:
    if not all(map(ENDPOINT_NAME.fullmatch, endpoints)):
        raise ValueError(f"names of {ENDPOINT_NAMES}")
    return endpoints


Url = Annotated[str, AfterValidator(_check_url)]
Secrets = Annotated[tuple[Annotated[str, AfterValidator(_check_secrets)], ...], BeforeValidator(_as_list)]
File = Annotated[str, AfterValidator(_check_file)]


class RequestOptions(SinkOptions):
    """The keys that both a sink and each of its `endpoints` have, besides `url`."""

    signing_secrets: Secrets = Field(default=(), repr=False)
    """The `whsec_…` secrets of Standard Webhooks, each of which signs every request.

    One string may hold several, with white space between them. With `endpoints`, set this in each endpoint.
    """
    headers: Annotated[dict[str, Template], AfterValidator(_check_headers)] = Field(default_factory=dict, repr=False)
    """Further request headers, such as `{ X-Event = "{kind}" }`."""
    secret_headers: Annotated[dict[str, str], AfterValidator(_check_headers)] = Field(default_factory=dict, repr=False)
    """Further request headers with fixed values that are never shown, such as `Authorization`.

    With `endpoints`, set this in each endpoint.
    """


class Endpoint(RequestOptions):
    """One of several endpoints of an HTTP sink. It also gets the sink's `headers`."""

    url: Url = Field(repr=False)
    """The endpoint's URL, in the same form as a sink's `url`."""


class HttpOptions(RequestOptions):
    """The settings of an HTTP sink, which needs either `url` or `endpoints`. See docs/sinks/http.md."""

    endpoints: Annotated[dict[str, Endpoint], AfterValidator(_check_names)] = Field(default_factory=dict)
    """Several endpoints by name, in place of `url`."""
    url: Url | None = Field(default=None, repr=False, validate_default=True, description=_URL_OR_ENDPOINTS)
    """The URL of the sink's only endpoint.

    Its path and query are a template. The scheme, host and port are fixed. `user:password@` becomes Basic
    authentication.
    """
    endpoint: Template = Template("{header.endpoint}")
    """The template of the name by which a message chooses one of `endpoints`."""
    in_flight: Annotated[int, Field(ge=1, le=256)] = 16
    """The maximum number of concurrent requests from a worker to one endpoint."""
    dead_statuses: tuple[Annotated[int, Field(ge=400, le=599)], ...] = (413, 414, 431)
    """The status codes that make a message dead at once. Add 422 if your receiver refuses a message with it."""
    gone: Literal["wait", "disable"] = "wait"
    """The meaning of 410. With `"disable"`, as in Standard Webhooks, the endpoint's messages are dead, and it gets no
    request for an hour."""
    idempotency_key: Literal["bare", "quoted"] = "bare"
    """The form of `Idempotency-Key`. The IETF's draft asks for a quoted string. `webhook-id` never has quotes."""
    header_names: Literal["verbatim", "hyphens"] = "hyphens"
    """With `"hyphens"`, every character but letters and digits becomes `-` in the names of a message's headers.

    `"verbatim"` keeps underscores and dots. nginx silently drops such a header, for example `Outbox-Header-tenant_id`.
    """
    envelope: Literal["raw", "cloudevents", "cloudevents-structured"] = "raw"
    """The format in which a message is sent. See docs/sinks/envelopes.md."""
    source: Source = None
    """With a CloudEvents envelope, the events' attribute `source`."""
    proxy: Annotated[str, AfterValidator(_check_proxy)] | None = Field(default=None, repr=False)
    """The URL of an HTTP proxy. The sink ignores `HTTPS_PROXY` and `.netrc`."""
    ca_file: File | None = None
    """A PEM file with the certificates to trust, in place of the system's. It is read again when it changes."""
    cert_file: File | None = None
    """A PEM file with the client's certificate, and with its key unless there is a `key_file`.

    Both files are read again when they change.
    """
    key_file: File | None = None
    """A PEM file with the unencrypted key of `cert_file`."""

    @field_validator("url")
    @classmethod
    def _url_or_endpoints(cls, url: str | None, info: ValidationInfo) -> str | None:
        if url is None and info.data.get("endpoints") == {}:
            raise PydanticKnownError("missing")
        if url is not None and info.data.get("endpoints"):
            raise ValueError(_URL_OR_ENDPOINTS)
        return url


def endpoints_of(config: SinkConfig[HttpOptions]) -> dict[str, Endpoint]:
    """Return the sink's endpoints by name, with the common `headers`. A sole `url` is named after the sink.

    Raises `BadOption` or `BadClient` if keys contradict each other.
    """
    options = config.options
    if config.client:
        raise BadClient(dict.fromkeys(config.client, "no such option: see proxy, ca_file, cert_file and key_file"))
    if options.key_file and not options.cert_file:
        raise BadOption("key_file", "this key only with cert_file")
    if options.url is not None:
        if options.endpoint != HttpOptions.model_fields["endpoint"].default:
            raise BadOption("endpoint", "this key only with endpoints")
        keys = {name: getattr(options, name) for name in Endpoint.model_fields}
        return {config.name: Endpoint.model_construct(**keys)}
    for name in ("signing_secrets", "secret_headers"):
        if getattr(options, name):
            raise BadOption(name, "this key in each of the endpoints: one receiver must not get another's secret")
    example_name = options.endpoint.example(config.name)
    is_unknown_constant = bool(options.endpoint.constant) and example_name not in options.endpoints
    if not ENDPOINT_NAME.fullmatch(example_name) or is_unknown_constant:
        raise BadOption("endpoint", "a template that gives the name of one of the endpoints")
    return {
        name: endpoint.model_copy(update={"headers": options.headers | endpoint.headers})
        for name, endpoint in options.endpoints.items()
    }
