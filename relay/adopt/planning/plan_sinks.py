"""Chooses the sink of a plan: either a configured sink, or the settings for a new one."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from relay.adopt.inventory.report import Inventory
from relay.adopt.library import Library
from relay.adopt.planning.toml_text import section
from relay.config.adoptions import describes_bridge
from relay.config.ordering import is_ordered
from relay.config.registry import PlugInError, load_sink
from relay.config.settings import SinkKeys, SinkSettings
from relay.config.sources import Sources
from sinks.base import BadOption

JOB_SINKS: Final = ("sidekiq", "celery", "local")
"""The sink types whose jobs name their own queue, so that one sink can serve all jobs of an application."""
REDIS_SINKS: Final = ("sidekiq", "celery", "redis-stream", "bullmq")
JSON_SINKS: Final = ("sidekiq", "celery", "bullmq")
"""The sink types that accept only JSON payloads."""
ORDERED_SINKS: Final = ("kafka", "redis-stream", "local")
"""The sink types that are ordered as a plan drafts them."""
HANDLERS_TO_FILL_IN: Final = {"*": "your_module:your_function"}
BUILT_IN_HANDLERS: Final = {"django_tasks_db": {"*": "relay.django.local:run_task"}}
"""The handlers that the package has for a library's jobs, by the library's name."""
CUSTOM_TABLE_SINKS: Final[Mapping[str, Mapping[str, Any]]] = {
    "sidekiq": {"naming": "PascalCase"},
    "kafka": {},
    "celery": {},
    "bullmq": {},
    "redis-stream": {"stream": "{kind}"},
    "sqs": {"queue": "{kind}"},
    "local": {"handlers": HANDLERS_TO_FILL_IN, "concurrency": 1},
}
"""The sink types that a plan can draft for a custom table, with their keys apart from the broker's address."""
TOPIC_SETTINGS: Final = {
    "kafka": ("topic", "{kind}"),
    "redis-stream": ("stream", "{sink}"),
    "rabbitmq": ("routing_key", "{kind}"),
    "nats": ("subject", ""),
    "sns": ("topic", ""),
    "sqs": ("queue", ""),
}
"""The setting that names an event's destination, and its default, by sink type."""
DEFAULT_RETRY_TEXTS: Final = {
    "sidekiq": "Sidekiq retries a failed job {retry} times",
    "celery": "Celery retries a failed job only as the task's own options say",
    "bullmq": "BullMQ runs a job as often as the sink's attempts say, by default once",
    "local": "a job gets {max_attempts} attempts",
    "sqs": "SQS repeats a failed job until the queue's redrive policy or its retention ends that",
}
"""A description of how a job without an attempt limit is retried, by sink type."""
SIDEKIQ_RETRIES: Final = 25


class Choice(NamedTuple):
    """A configured sink that fits a plan."""

    name: str
    sentences: list[str]
    """The plan's remarks about the sink."""


def for_custom_table(keys: Mapping[str, Any], requested_type: str | None, existing: Sources) -> dict[str, Any]:
    """Return the sink settings for a custom table. `keys` are the table's drafted settings.

    Args:
        requested_type: the sink's type. None prefers a configured type, or else Kafka for events, Sidekiq for jobs,
            and a stream for jobs that are bytes.
    """
    unsuitable_types = JSON_SINKS if keys.get("otherwise") == "raw" else ()
    type_for_jobs = "redis-stream" if unsuitable_types else "sidekiq"
    default_type = "kafka" if describes_bridge(keys) else type_for_jobs
    configured_types = [
        str(sink.get("type")) for _, sink in _sinks(existing) if sink.get("type") not in unsuitable_types
    ]
    sink_type = requested_type or (
        default_type if default_type in configured_types or not configured_types else configured_types[0]
    )
    return {"type": sink_type, **CUSTOM_TABLE_SINKS.get(sink_type, {})}


def for_library(library: type[Library], requested_type: str | None) -> Mapping[str, Any]:
    """Return the sink settings that the library suggests, or those of a local sink if that type is requested."""
    if requested_type != "local":
        return library.suggested_sink
    handlers = {"handlers": BUILT_IN_HANDLERS.get(library.name, HANDLERS_TO_FILL_IN)}
    return {"type": requested_type, **CUSTOM_TABLE_SINKS[requested_type], **handlers}


def new_section(existing: Sources, suggested_sink: Mapping[str, Any], name: str) -> str:
    """Return the section of a new sink. A comment marks each key that the user must fill in."""
    comments = {"concurrency": "fill in: the number of jobs that each relay runs at the same time"}
    if suggested_sink.get("handlers") == HANDLERS_TO_FILL_IN:
        comments["handlers"] = 'fill in: a function for each kind, or else jobs = ["a module with @job functions"]'
    return section(f"sinks.{name}", _with_address(existing, suggested_sink), comments)


def stand_in(existing: Sources, suggested_sink: Mapping[str, Any], name: str) -> SinkSettings | None:
    """Return the sink of a custom table with a made-up address, to check jobs against it without a broker.

    Returns None if the sink cannot be built, as when its client library is missing. `relay adopt inventory` makes these
    checks later.
    """
    keys = {**keys_in_use(existing, suggested_sink), "url": "redis://localhost", "region": "us-east-1"}
    try:
        sink_class = load_sink(keys["type"])
        options = sink_class.Options.model_validate(
            {key: keys[key] for key in keys.keys() & sink_class.Options.model_fields}
        )
        client = {"bootstrap.servers": "localhost"} if keys["type"] == "kafka" else {}
        common_settings = {key: keys[key] for key in keys.keys() & {"type", "large_payloads", "message_bytes"}}
        sink = SinkSettings(
            **common_settings, client=client, order="none", shards=0, name=name, sink_class=sink_class, options=options
        )
        sink_class(sink.config)
    except PlugInError, BadOption, ValueError:
        return None
    return None if "${" in options.model_dump_json() else sink


def refusal(inventory: Inventory, sink: SinkSettings | None) -> str | None:
    """Return the problem of a plan whose sink would reject the example of every kind; else None."""
    if sink is None or not inventory.examples or not all(example.refusal for example in inventory.examples):
        return None
    reason = inventory.examples[0].refusal
    return f"a sink of type {sink.type} refuses these jobs: {reason}; change the draft, or choose another --sink-type"


def questions(existing: Sources, suggested_sink: Mapping[str, Any], keys: Mapping[str, Any]) -> Iterator[str]:
    """Yield the questions about a custom table that depend on its sink. `keys` are those of the draft."""
    sink = keys_in_use(existing, suggested_sink)
    if "key" in keys and not _keeps_order(existing, suggested_sink):
        yield f'Must rows with the same {keys["key"]} arrive in order? Then the sink needs order = "key".'
    if sink["type"] == "sidekiq" and "active_job" not in sink and isinstance(keys.get("kind"), str):
        yield f"Does {keys['kind']} name Active Job classes? Then the sink needs active_job = true."
    # Consumers of events have no attempt limit, so ask only if the table counts attempts or the sink is for jobs.
    if "max_attempts" in keys or ("attempts" not in keys and suggested_sink["type"] not in DEFAULT_RETRY_TEXTS):
        return
    retry = SIDEKIQ_RETRIES if sink.get("retry", True) is True else sink["retry"] or 0
    max_attempts = sink.get("max_attempts", SinkKeys.model_fields["max_attempts"].default)
    default_behaviour = DEFAULT_RETRY_TEXTS.get(sink["type"], "the consumers decide alone").format(
        retry=retry, max_attempts=max_attempts
    )
    yield (
        "After how many attempts do your workers, or their clean-up, give up on a job? The table shows no limit. "
        f'Set max_attempts = {{ sql = "N" }}. Otherwise {default_behaviour}.'
    )


def _keeps_order(existing: Sources, suggested_sink: Mapping[str, Any]) -> bool:
    if choice := choose(existing, suggested_sink, any_keys=True):
        return is_ordered(existing, choice.name) is not False
    return suggested_sink["type"] in ORDERED_SINKS


def topic_template(sink: Mapping[str, Any]) -> str | None:
    """Return the template of the topic that a custom table's events go to; None if its sink is not for events."""
    if sink["type"] not in TOPIC_SETTINGS or sink.get("envelope") == "celery":
        return None
    setting, default = TOPIC_SETTINGS[sink["type"]]
    is_debezium = sink.get("envelope") == "debezium"
    return str(sink.get(setting, "outbox.event.{header.aggregatetype}" if is_debezium else default))


def keys_in_use(existing: Sources, suggested_sink: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the settings of the configured sink that a custom table would use, or else `suggested_sink`."""
    choice = choose(existing, suggested_sink, any_keys=True)
    return dict(_sinks(existing))[choice.name] if choice else suggested_sink


def _with_address(existing: Sources, suggested_sink: Mapping[str, Any]) -> Mapping[str, Any]:
    if suggested_sink["type"] == "local":
        return suggested_sink
    if suggested_sink["type"] == "kafka":
        return {**suggested_sink, "client": {"bootstrap.servers": "${KAFKA_BROKERS}"}}
    if suggested_sink["type"] == "sqs":
        return {**suggested_sink, "region": "${AWS_REGION}"}
    return {**suggested_sink, "url": _redis_url(existing)}


def choose(existing: Sources, suggested_sink: Mapping[str, Any], *, any_keys: bool) -> Choice | None:
    """Return the configured sink that is closest to `suggested_sink`; None if no sink fits.

    Args:
        any_keys: a sink of the right type fits, whatever its other keys are.
    """
    differences_by_sink: dict[str, list[str]] = {}
    for name, keys in _sinks(existing):
        is_celery = keys.get("type") in ("rabbitmq", "sqs") and keys.get("envelope") == "celery"
        effective_keys = {**keys, "type": "celery"} if is_celery and suggested_sink["type"] == "celery" else keys
        # Compare the values as text, because numbers from the environment may still be strings.
        differing_keys = [
            key for key, value in suggested_sink.items() if str(effective_keys.get(key)).lower() != str(value).lower()
        ]
        # A sink for events must match exactly, because the consumers of another stream expect other messages.
        if "type" not in differing_keys and (any_keys or suggested_sink["type"] in JOB_SINKS or not differing_keys):
            differences_by_sink[name] = [
                key for key in differing_keys if key not in ("stream", "queue", "handlers", "concurrency")
            ]
    if not differences_by_sink:
        return None
    best_sink = min(differences_by_sink, key=lambda name: len(differences_by_sink[name]))
    other_sinks = ", ".join(name for name in differences_by_sink if name != best_sink)
    changes = [
        f"For the moved jobs, set {key} = {json.dumps(suggested_sink[key])} in [sinks.{best_sink}]. "
        "That also applies to the sink's other jobs; if they need another value, add a second sink."
        for key in differences_by_sink[best_sink]
    ]
    if handlers := suggested_sink.get("handlers"):
        example = "" if handlers == HANDLERS_TO_FILL_IN else f", such as {json.dumps(handlers['*'])}"
        changes.append(f"Each kind of the moved jobs needs a job or a handler in [sinks.{best_sink}]{example}.")
    return Choice(
        best_sink,
        [
            f"The jobs go to [sinks.{best_sink}]." + (f" These sinks fit too: {other_sinks}." if other_sinks else ""),
            *changes,
        ],
    )


def _redis_url(existing: Sources) -> str:
    """Return the URL of a configured Redis as it is written, unless it contains a secret; else a variable to set."""
    for name, keys in _sinks(existing):
        url = str(keys.get("url"))
        is_public = re.fullmatch(r"\$\{[^:}]+\}|rediss?://[^@?]+", url) and not existing.variable(
            ("sinks", name, "url")
        )
        if keys.get("type") in REDIS_SINKS and is_public:
            return url
    return "${REDIS_URL}"


def _sinks(existing: Sources) -> list[tuple[str, dict[str, Any]]]:
    return [(name, keys) for name, keys in (existing.copy().at("sinks") or {}).items() if isinstance(keys, dict)]
