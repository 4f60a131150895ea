"""Chooses the sink of a plan: one that is configured already, or the keys of a new one."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from relay.config.sources import Sources

JOB_SINKS: Final = ("sidekiq", "celery")
"""The sink types whose jobs name their own queue, so that one sink can serve all jobs of an application."""
REDIS_SINKS: Final = (*JOB_SINKS, "redis-stream", "bullmq")
FOR_OWN_TABLES: Final[Mapping[str, Mapping[str, Any]]] = {
    "sidekiq": {"naming": "PascalCase"},
    "kafka": {},
    "celery": {},
    "bullmq": {},
    "redis-stream": {"stream": "{kind}"},
    "sqs": {"queue": "{kind}"},
}
"""The sink types that a plan can draft for a table of your own, with their keys apart from the broker's address."""


class Choice(NamedTuple):
    """A configured sink that fits a plan."""

    name: str
    sentences: list[str]
    """What the plan says about it."""


def for_own_table(table: str, keys: Mapping[str, Any], wanted: str | None, existing: Sources) -> dict[str, Any]:
    """Return the keys of a sink for a table of your own, whose drafted `keys` are given.

    Args:
        wanted: the sink's type. None chooses that of a configured sink, or else Kafka for events and Sidekiq for jobs.
    """
    likely = "kafka" if re.search("outbox|event", table.lower()) else "sidekiq"
    configured = [str(one.get("type")) for _, one in _sinks(existing)]
    chosen = wanted or (likely if likely in configured or not configured else configured[0])
    is_ordered = "key" in keys and chosen in ("kafka", "redis-stream")
    return {"type": chosen, **FOR_OWN_TABLES.get(chosen, {}), **({"order": "key"} if is_ordered else {})}


def new_sink(existing: Sources, suggested: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `suggested` keys with the broker's address."""
    if suggested["type"] == "kafka":
        return {**suggested, "client": {"bootstrap.servers": "${KAFKA_BROKERS}"}}
    if suggested["type"] == "sqs":
        return {**suggested, "region": "${AWS_REGION}"}
    return {**suggested, "url": _redis_url(existing)}


def choose(existing: Sources, suggested: Mapping[str, Any], *, any_keys: bool) -> Choice | None:
    """Return the configured sink that is closest to the `suggested` keys; None if none fits.

    Args:
        any_keys: a sink of the right type fits, whatever its other keys are.
    """
    fitting: dict[str, list[str]] = {}
    for name, keys in _sinks(existing):
        is_celery = keys.get("type") in ("rabbitmq", "sqs") and keys.get("envelope") == "celery"
        own = {**keys, "type": "celery"} if is_celery and suggested["type"] == "celery" else keys
        # By their text, as the environment gives numbers as text.
        other = [key for key, value in suggested.items() if str(own.get(key)).lower() != str(value).lower()]
        # A stream of another name has consumers that expect other messages.
        if "type" not in other and (any_keys or suggested["type"] in JOB_SINKS or not other):
            fitting[name] = [key for key in other if key not in ("stream", "queue")]
    if not fitting:
        return None
    best = min(fitting, key=lambda name: len(fitting[name]))
    others = ", ".join(name for name in fitting if name != best)
    changes = [
        f"For the moved jobs, set {key} = {json.dumps(suggested[key])} in [sinks.{best}]. "
        "That also applies to the sink's other jobs; if they need another value, add a second sink."
        for key in fitting[best]
    ]
    return Choice(
        best, [f"The jobs go to [sinks.{best}]." + (f" These sinks fit too: {others}." if others else ""), *changes]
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
