"""Replaces the JSON in a record's value and key with its encoding, by the schemas of the sink's subjects.

A cached schema never rejects a payload, because the writer may already use a newer version. On a mismatch, the encoder
fetches the schema again, once per send. If the registry is unavailable, the message is deferred.

The Avro and Protobuf codecs follow the behaviour of the Java libraries, which registries and most consumers use. The
serializers of confluent-kafka are not used: they would parse each schema again, only to add the wire format's header.

A payload that fits two event types is rejected, because a guess could make a consumer act on the wrong event.
"""

import json
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol

from sinks.base import Defer, Message, Unsendable
from sinks.kafka.client import Deadline, KafkaRecord
from sinks.kafka.schema_registry import values
from sinks.kafka.schema_registry.avro import AvroCodec
from sinks.kafka.schema_registry.json_schema import JsonSchemaCodec
from sinks.kafka.schema_registry.options import WAITING_SUBJECT, RegistryOptions, subject_template
from sinks.kafka.schema_registry.protobuf import ProtobufCodec
from sinks.kafka.schema_registry.registry import Registry, RegistryDown, ResolvedSchema, SchemaUnavailable, one_line
from sinks.kafka.schema_registry.values import Ambiguous, Mismatch
from sinks.template import Template

REFRESH_S: Final = 60.0
"""Seconds between checks for a newer version of a subject."""
REQUEST_SHARE: Final = 0.25
"""The fraction of `send_timeout` that one registry request may take. Once the requests of a send have taken that long
together, it starts no more.
"""
MAX_CACHED: Final = 1000
MAX_SUBJECT_CHARACTERS: Final = 1000
EXPECTED_SUBJECT: Final = (
    f"a subject name of at most {MAX_SUBJECT_CHARACTERS} printable characters, other than . and .."
)


class Codec(Protocol):
    """Encodes JSON with one schema."""

    sole_field: str | None
    """The name of the schema's only field; None unless it is a record with exactly one. A plain key is put into it."""

    def named(self, name: str) -> Codec:
        """Return the codec for the schema's type `name`. Raises `Mismatch` if the schema has no such type."""

    def encode(self, text: bytes) -> bytes:
        """Encode JSON `text` in Confluent's wire format.

        Raises `Mismatch` if the JSON does not fit the schema, and `SchemaUnavailable` if the schema is at fault.
        """


@dataclass(slots=True)
class _CachedSchema:
    codec: Codec
    schema_id: int | None
    version: int | None
    refresh_at: float
    by_name: dict[str, Codec] = field(default_factory=dict)

    def codec_for(self, name: str) -> Codec:
        """Return the codec for a record name, which may be empty. Raises `Mismatch`."""
        if name not in self.by_name:
            self.by_name[name] = self.codec.named(name) if name else self.codec
        return self.by_name[name]


class _Subjects:
    """The template `text` that names the registry subjects for either record keys or record values.

    `version` is the version to use, or None for the latest. `record_names` is the option `record_name`. `topic` is the
    sink's topic template, and `sink` its name.
    """

    def __init__(
        self, text: str, version: int | None, record_names: str | Mapping[str, str] | None, topic: Template, sink: str
    ) -> None:
        self.template = subject_template(text, topic.text)
        self.template.check("schema_registry", sink, _is_subject, EXPECTED_SUBJECT)
        self.version = version
        self._record_names = (
            subject_template(record_names, topic.text) if isinstance(record_names, str) else record_names or {}
        )
        self._text = text
        self._sink = sink

    def record_name(self, message: Message) -> str:
        """Return the name that a message gives its type; empty if it gives none. Raises `Unsendable`."""
        if isinstance(self._record_names, Template):
            return "".join(text for text, _ in self._record_names.pieces(message, self._sink))
        return self._record_names.get(message.kind, "")

    def of_topic(self, topic: str) -> str | None:
        """Return the subject of all messages of a topic; None if it also depends on the message."""
        return subject_template(self._text.replace("{sink}", self._sink), topic).constant


class RecordEncoder:
    """Encodes the values and keys of one sink's records with schemas from a registry, which it caches.

    `topic` is the sink's topic template, `sink` its name, and `send_timeout` is in seconds. Raises `ValueError` if the
    registry client rejects its options.
    """

    def __init__(self, options: RegistryOptions, topic: Template, sink: str, send_timeout: float) -> None:
        self._sink = sink
        self._ignore_unknown = options.unknown_fields == "ignore"
        self._budget_s = REQUEST_SHARE * send_timeout
        self._registry = Registry(options, self._budget_s)
        self._value_subjects = _Subjects(options.subject, options.version, options.record_name, topic, sink)
        self._key_subjects = None
        if options.key_subject is not None:
            self._key_subjects = _Subjects(options.key_subject, None, options.key_record_name, topic, sink)
        self._cache: dict[tuple[str, int | None], _CachedSchema] = {}
        self.begin_send()

    def close(self) -> None:
        """Close the connections. The schemas stay cached, so that the sink can reopen during a registry outage."""
        self._registry.close()

    def begin_send(self) -> None:
        """Reset the state of one send: which subjects were fetched, whether the registry is down, and the time spent on
        it. Call it before each send. Until the next call, each subject is fetched at most once.
        """
        self._fetch_errors: dict[tuple[str, int | None], SchemaUnavailable | None] = {}
        """The result of each fetch of this send, by subject and version: its error, or None for a success."""
        self._outage: RegistryDown | None = None
        self._spent_s = 0.0

    def encode(self, message: Message, record: KafkaRecord) -> KafkaRecord | Defer:
        """Return the record with its JSON payload encoded, and its key if there is a `key_subject`; `Defer` if a schema
        is unavailable. The value of a tombstone, or of a message with a body, is left unchanged.

        Raises `Unsendable` if the message does not fit its schema, gives an invalid subject name, or has a body that is
        not in Confluent's wire format.
        """
        value = record.value
        key = record.key
        if value is not None:
            if message.payload is not None:
                encoded = self._encode(self._value_subjects, message, record.topic, value)
                if isinstance(encoded, Defer):
                    return encoded
                value = encoded
            elif len(value) < 5 or value[0] != 0:
                raise Unsendable("with schema_registry, a message needs a JSON payload, or a body in the wire format")
        if key is not None and self._key_subjects is not None:
            encoded = self._encode(self._key_subjects, message, record.topic, key)
            if isinstance(encoded, Defer):
                return encoded
            key = encoded
        value_growth = len(value or b"") - len(record.value or b"")
        key_growth = len(key or b"") - len(record.key or b"")
        return record._replace(value=value, key=key, size=record.size + value_growth + key_growth)

    def check(self, destination: str, deadline: Deadline) -> Iterator[tuple[str | None, SchemaUnavailable | None]]:
        """Fetch the schemas of a destination: a topic's value subject and key subject, or a subject for which messages
        wait. Yield each subject with its error, or with None if it is usable. A subject that depends on the message is
        not fetched, and yields (None, None).
        """
        cache_keys = [
            (subjects.of_topic(destination), subjects.version)
            for subjects in (self._value_subjects, self._key_subjects)
            if subjects
        ]
        if destination.startswith(WAITING_SUBJECT):
            # The option `version` applies only to values. If this could be a key subject, check the latest version.
            waiting_version = None if self._key_subjects else self._value_subjects.version
            cache_keys = [(destination.removeprefix(WAITING_SUBJECT), waiting_version)]
        for subject, version in cache_keys:
            try:
                if subject is not None:
                    self._load(subject, version, deadline)
            except SchemaUnavailable as error:
                yield subject, error
            else:
                yield subject, None

    def _encode(self, subjects: _Subjects, message: Message, topic: str, data: bytes) -> bytes | Defer:
        subject = subjects.template.render(message, self._sink)
        if not _is_subject(subject):
            raise subjects.template.refusal(subject, EXPECTED_SUBJECT)
        cache_key = (subject, subjects.version)
        record_name = subjects.record_name(message)
        is_key = subjects is self._key_subjects
        try:
            cached_schema = self._cache.get(cache_key)
            if cached_schema is None or cached_schema.refresh_at <= time.monotonic():
                cached_schema = self._refresh(cache_key, accept_stale=True)
            if cache_key not in self._fetch_errors or self._fetch_errors[cache_key] is not None:
                with suppress(Mismatch):
                    return _encode_with(cached_schema.codec_for(record_name), data, is_key=is_key)
                cached_schema = self._refresh(cache_key, accept_stale=False)
            try:
                return _encode_with(cached_schema.codec_for(record_name), data, is_key=is_key)
            except Mismatch as mismatch:
                part = "key" if is_key else "payload"
                raise Unsendable(
                    f"the {part} does not fit version {cached_schema.version} of {subject}: {mismatch}"
                ) from None
        except SchemaUnavailable as error:
            # A subject that only some messages of a topic use must not stop the topic's other messages.
            whole_topic = subjects.of_topic("topic") is not None and (cache_key not in self._cache)
            reason = str(error) if subject in str(error) else f"subject {subject}: {error}"
            return Defer(reason, topic if whole_topic else WAITING_SUBJECT + subject)

    def _refresh(self, cache_key: tuple[str, int | None], *, accept_stale: bool) -> _CachedSchema:
        """Return the schema for `cache_key`, a subject and version, fetching it unless this send already tried.

        Raises `SchemaUnavailable` if the fetch failed. With `accept_stale`, a cached schema is returned instead if the
        registry is down.
        """
        if cache_key not in self._fetch_errors:
            self._fetch_errors[cache_key] = self._outage or self._fetch(cache_key)
        error = self._fetch_errors[cache_key]
        if error is None:
            return self._cache[cache_key]
        if not isinstance(error, RegistryDown):
            self._cache.pop(cache_key, None)
        if accept_stale and cache_key in self._cache:
            self._cache[cache_key].refresh_at = time.monotonic() + REFRESH_S
            return self._cache[cache_key]
        raise error.with_traceback(None)

    def _fetch(self, cache_key: tuple[str, int | None]) -> SchemaUnavailable | None:
        """Fetch the schema for `cache_key`, a subject and version, into the cache. Return None, or the error if that
        fails. After `RegistryDown`, this send fetches nothing more.
        """
        started = time.monotonic()
        try:
            schema = self._load(*cache_key, Deadline(self._budget_s - self._spent_s, lambda: False))
        except SchemaUnavailable as error:
            self._outage = error if isinstance(error, RegistryDown) else None
            return error
        finally:
            self._spent_s += time.monotonic() - started
        if len(self._cache) >= MAX_CACHED:
            self._cache = {
                key: cached_schema for key, cached_schema in self._cache.items() if key in self._fetch_errors
            }
        self._cache[cache_key] = schema
        return None

    def _load(self, subject: str, version: int | None, deadline: Deadline) -> _CachedSchema:
        resolved = self._registry.fetch(subject, version, deadline)
        rules = resolved.schema.rule_set
        if rules is not None and (rules.domain_rules or rules.encoding_rules):
            # Such a rule may encrypt a field, which must not be sent in the clear.
            raise SchemaUnavailable("the schema has data contract rules, which the relay does not run")
        registration = resolved.registered
        cached_schema = self._cache.get((subject, version))
        if cached_schema is not None and cached_schema.schema_id == registration.schema_id:
            codec = cached_schema.codec
        else:
            codec = self._build_codec(resolved)
        return _CachedSchema(codec, registration.schema_id, registration.version, time.monotonic() + REFRESH_S)

    def _build_codec(self, resolved: ResolvedSchema) -> Codec:
        try:
            match resolved.schema.schema_type or "AVRO":
                case "AVRO":
                    return AvroCodec(resolved, ignore_unknown=self._ignore_unknown)
                case "PROTOBUF":
                    return ProtobufCodec(resolved, ignore_unknown=self._ignore_unknown)
                case "JSON":
                    return JsonSchemaCodec(resolved)
                case other:
                    raise SchemaUnavailable(f"the schema has type {other}; expected AVRO, PROTOBUF or JSON")
        except SchemaUnavailable:
            raise
        except Exception as error:  # noqa: BLE001 - each parser has its own errors, and none is a message's fault
            raise SchemaUnavailable(f"the schema cannot be loaded: {one_line(error)}") from None


def _is_subject(name: str) -> bool:
    return len(name) <= MAX_SUBJECT_CHARACTERS and name.isprintable() and name not in {".", ".."}


def _encode_with(codec: Codec, data: bytes, *, is_key: bool) -> bytes:
    """Encode `data`, which is a JSON payload or, with `is_key`, a key. For a key, the first of `_key_candidates`
    that fits the schema is used. Raises `Mismatch` if nothing fits, and `SchemaUnavailable` if the schema is at fault.
    """
    *first_candidates, last_candidate = _key_candidates(data, codec.sole_field) if is_key else [data]
    try:
        for text in first_candidates:
            try:
                return codec.encode(text)
            except Ambiguous:
                raise
            except Mismatch:
                continue
        return codec.encode(last_candidate)
    except Mismatch, SchemaUnavailable:
        raise
    except RecursionError:
        raise Mismatch("it is nested too deeply") from None
    except Exception as error:  # noqa: BLE001 - the library's text may quote the payload
        raise Mismatch(f"the serializer refused it ({type(error).__name__})") from None


def _key_candidates(key: bytes, sole_field: str | None) -> list[bytes]:
    """Return the JSON texts that a key may stand for, in the order to try them: the key as a JSON string, then the key
    itself if it is valid JSON, such as `42`. With `sole_field`, each is wrapped in an object with that one field,
    unless the key is a JSON object.
    """
    candidates = [json.dumps(key.decode(), ensure_ascii=False).encode()]
    with suppress(Mismatch, RecursionError):
        if isinstance(values.parse(key), dict):
            return [*candidates, key]
        candidates.append(key)
    if sole_field is not None:
        return [b'{"%b":%b}' % (sole_field.encode(), candidate) for candidate in candidates]
    return candidates
