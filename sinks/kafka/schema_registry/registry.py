"""Fetches schemas from a registry. It only reads: the relay never registers a schema."""

import re
import time
from typing import Final

from confluent_kafka.schema_registry import RegisteredSchema, Schema, SchemaRegistryClient, SchemaRegistryError

from sinks.contract.options import MAX_AGE_S
from sinks.kafka.client import Deadline
from sinks.kafka.schema_registry.options import RegistryOptions

MAX_REFERENCES: Final = 1000
IDLE_S: Final = 5.0
"""Seconds without a request after which httpx uses a new connection by itself."""
_CONTEXT: Final = re.compile(r":\.[^:]*:")
"""The prefix of a subject in one of Confluent's contexts, as in `:.prod:orders-value`."""


class SchemaUnavailable(Exception):
    """A subject has no usable schema now. That is not the fault of a message, so its messages are deferred."""


class RegistryDown(SchemaUnavailable):
    """The registry did not respond, or failed in a way that concerns every subject."""


class ResolvedSchema:
    """One version of a subject, with all the schemas that it references."""

    def __init__(self, registered: RegisteredSchema) -> None:
        self.registered = registered
        self.schema: Schema = registered.schema
        self.references: dict[str, Schema] = {}
        """The referenced schemas by reference name, direct and indirect. Each comes after those that it references."""
        self.versions: dict[tuple[str, int], RegisteredSchema] = {}
        """The referenced schemas, direct and indirect, by subject and version."""

    @property
    def header(self) -> bytes:
        """The start of each record in Confluent's wire format: a zero byte, and the schema's id."""
        return b"\0" + int(self.registered.schema_id or 0).to_bytes(4)


class Registry:
    """A registry client whose requests take at most `timeout` seconds. Raises `ValueError` for invalid options."""

    def __init__(self, options: RegistryOptions, timeout: float) -> None:
        # The relay retries with its own backoff. The library's retries would sleep beyond the send's deadline.
        self._options = {"timeout": timeout, "max.retries": 0, **options.client, "url": options.url}
        self._client: SchemaRegistryClient | None = None
        self._connected_at = self._used_at = time.monotonic()
        try:
            self._client = SchemaRegistryClient(self._options)
        except (TypeError, OSError) as error:
            raise ValueError(str(error)) from None

    def close(self) -> None:
        """Close the connections. The next `fetch` opens new ones."""
        client, self._client = self._client, None
        if client is not None:
            with client:  # Older releases have no `close`.
                pass

    def fetch(self, subject: str, version: int | None, deadline: Deadline) -> ResolvedSchema:
        """Fetch a version of a subject, by default the latest, with its references. Raises `SchemaUnavailable`."""
        resolved = ResolvedSchema(self._get(subject, version, deadline))
        self._add_references(resolved, subject, resolved.registered, deadline)
        return resolved

    def _add_references(
        self, resolved: ResolvedSchema, subject: str, parent: RegisteredSchema, deadline: Deadline
    ) -> None:
        """Recursively add the references of `parent`, which was fetched as `subject`."""
        # A reference without a context inherits its parent's context. Prefer the subject in the registry's response,
        # because `subject` may be an alias from another context.
        context = _CONTEXT.match(parent.subject or "") or _CONTEXT.match(subject)
        for reference in parent.schema.references or ():
            name = str(reference.subject)
            if context and not _CONTEXT.match(name):
                name = context[0] + name
            key = (name, int(reference.version or 0))
            if key not in resolved.versions:
                if len(resolved.versions) >= MAX_REFERENCES:
                    raise SchemaUnavailable(f"the schema has more than {MAX_REFERENCES} references")
                resolved.versions[key] = self._get(*key, deadline, deleted=True)
                self._add_references(resolved, name, resolved.versions[key], deadline)
            resolved.references[str(reference.name)] = resolved.versions[key].schema

    def _get(self, subject: str, version: int | None, deadline: Deadline, *, deleted: bool = False) -> RegisteredSchema:
        if deadline.over:
            raise RegistryDown("the schema registry did not respond in time")
        self._limit_connection_age()
        try:
            self._client = self._client or SchemaRegistryClient(self._options)
            registered_schema: RegisteredSchema = self._client.get_version(subject, version or "latest", deleted)
        except SchemaRegistryError as error:
            raise _refusal(error, subject, version) from None
        except Exception as error:  # noqa: BLE001 - of the HTTP, TLS, OAuth or JSON library that this release uses
            raise RegistryDown(f"the schema registry is unavailable: {one_line(error)}") from None
        finally:
            self._used_at = time.monotonic()
        if not registered_schema.schema_id or not registered_schema.schema.schema_str:
            raise RegistryDown("the response has no schema: check schema_registry.url")
        return registered_schema

    def _limit_connection_age(self) -> None:
        """Close the client after `MAX_AGE_S` of continuous use. An idle client reconnects by itself, so it stays open
        and keeps its OAuth token.
        """
        now = time.monotonic()
        if now - self._used_at > IDLE_S:
            self._connected_at = now
        elif now - self._connected_at >= MAX_AGE_S:
            self._connected_at = now
            self.close()


def _refusal(error: SchemaRegistryError, subject: str, version: int | None) -> SchemaUnavailable:
    status = error.http_status_code
    if error.error_code in {40401, 40402}:
        wanted = f"version {version} of subject {subject}" if version else f"subject {subject}"
        return SchemaUnavailable(f"the schema registry has no {wanted}")
    if status in {400, 403, 414, 422}:
        return SchemaUnavailable(f"the schema registry refuses to return subject {subject} (HTTP {status})")
    hints = {401: ": check the credentials in schema_registry.client", 404: ": check schema_registry.url"}
    return RegistryDown(f"the schema registry responded with HTTP {status}{hints.get(status, '')}")


def one_line(error: BaseException) -> str:
    """Return an exception's type and text as one line of at most 300 characters."""
    return " ".join(f"{type(error).__name__}: {error}".split())[:300]
