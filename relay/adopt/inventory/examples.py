"""Builds the inventory's examples: one waiting job of each kind, as the adoption's sink would send it."""

import json
from base64 import b64encode
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from relay.adopt.jobs import Content, Job
from relay.adopt.polling.conversion import content_of, message_headers
from relay.adopt.polling.limits import message_of
from relay.adopt.polling.reading import SkippedJob, job_of
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from sinks.base import Message, Sink, Unsendable
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS
from sinks.shared.preview import preview

MAX_EXAMPLES: Final = 20
MASK: Final = "***"
MAX_SHOWN_DEPTH: Final = 10
"""The nesting depth up to which a masked value still shows its structure."""
UNMASKED_HEADERS: Final = frozenset({"queue", "adopted_from", "native_id", ATTEMPTS, MAX_ATTEMPTS, "outbox_kind"})
"""The headers that are never masked. Others may hold secrets, or quote the arguments."""


@dataclass
class Example:
    """A job as its consumer would get it. The field names are JSON keys."""

    id: str
    """The job's id in its table."""
    kind: str
    destination: str | None = None
    """The topic, queue, stream or Redis key; None if it is not known before the send."""
    name: str | None = None
    """The name of the class, the task or the job; else the message's kind."""
    key: str | None = None
    arguments: str | None = None
    """JSON text; or base64, if the body is binary."""
    headers: dict[str, Any] = field(default_factory=dict)
    retry: dict[str, Any] = field(default_factory=dict)
    """The consumer's own fields that limit or count its retries."""
    envelope: str | None = None
    """The envelope that the sink puts around these parts."""
    refusal: str | None = None
    """The reason for which the sink would reject the job."""


def examples(
    adoption: AdoptionSettings, sink: SinkSettings | None, rows: Iterable[dict[str, Any]], *, payload: bool
) -> list[Example]:
    """Return the first job of each kind among the sampled `rows` that can be translated, for `MAX_EXAMPLES` kinds.

    Without `payload`, the values in arguments and headers are masked.
    """
    sink_instance = None if sink is None else sink.sink_class(sink.config)
    examples_by_kind: dict[str | None, Example] = {}
    for row in rows:
        if row["kind"] in examples_by_kind or row["body"] is None or len(examples_by_kind) >= MAX_EXAMPLES:
            continue
        job = sampled_job(row)
        if not isinstance(job, Job):
            continue
        content = content_of(adoption, job)
        if not isinstance(content, Content):
            continue
        example = Example(job.id, content.kind, key=content.key)
        examples_by_kind[row["kind"]] = example
        try:
            message = message_of(content, message_headers(adoption, job, content))
            _fill_example(example, sink_instance, message, payload=payload)
        except Unsendable as error:
            example.refusal = str(error)
        except Exception as error:  # noqa: BLE001 - one odd job must not end the inventory
            example.refusal = f"it could not be encoded ({type(error).__name__})"
    return list(examples_by_kind.values())


def sampled_job(row: dict[str, Any]) -> Job | SkippedJob:
    return job_of({name: value for name, value in row.items() if name not in ("size", "age", "body")}, row["body"])


def _fill_example(example: Example, sink: Sink | None, message: Message, *, payload: bool) -> None:
    name, arguments, headers, retry = preview(sink, message)
    example.retry = dict(retry)
    example.name = name
    if sink is not None:
        example.destination = sink.destination(message)
        envelope = getattr(sink.config.options, "envelope", "raw")
        example.envelope = None if envelope == "raw" else envelope
    if arguments is None:
        example.arguments = b64encode(message.data).decode() if payload else MASK
    else:
        example.arguments = arguments.decode() if payload else json.dumps(_masked(json.loads(arguments)))
    example.headers = {
        name: value if payload or name in UNMASKED_HEADERS else _masked(value) for name, value in headers.items()
    }


def _masked(value: Any, levels: int = MAX_SHOWN_DEPTH) -> Any:
    """Replace each scalar in a JSON value by `MASK`, keeping the arrays and the objects' keys."""
    if isinstance(value, dict) and levels:
        return {name: _masked(item, levels - 1) for name, item in value.items()}
    if isinstance(value, list) and levels:
        return [_masked(item, levels - 1) for item in value]
    return MASK
