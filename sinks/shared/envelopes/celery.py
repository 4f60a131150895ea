"""Messages as tasks in Celery's protocol 2, for any broker.

These tasks are always JSON. `celery_client.py` has the tasks that may use another serializer.
"""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any, Final, Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator

from sinks.base import REPLAY, SHADOW, Message, Unsendable
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS, runs_left
from sinks.shared.envelopes.celery_checks import CONTEXT_INTERNALS, Eta, Expiry, TimeLimit, decode
from sinks.shared.names import NamingOptions
from sinks.wire import DUE_AT, digits_kept, due_at, replay_of

_BODY: Final = b'[%b,%b,{"callbacks":null,"errbacks":null,"chain":null,"chord":null}]'
_CLOCK_SKEW_S: Final = 5
"""A task counts as due this many seconds before its `eta`, to allow for clock skew."""
_LAST_ETA_S: Final = datetime(9999, 12, 29, tzinfo=UTC).timestamp()
"""The latest time that a worker can convert to its time zone, in seconds since 1970."""

DJANGO_TASK: Final = "django_task"
"""The task header that marks a task of Django's tasks framework."""


class TaskHeaders(BaseModel):
    """The task headers that a Celery worker reads before it runs a task; a wrong type can crash it. Others pass
    unchecked."""

    model_config = ConfigDict(strict=True)

    id: str = Field(default="", min_length=1)
    retries: int = 0
    eta: Eta | None = None
    expires: Expiry | None = None
    shadow: str | None = None
    timelimit: list[TimeLimit | None] | None = Field(default=None, min_length=2, max_length=2)
    stamped_headers: list[str] | None = None
    stamps: dict[str, Any] | None = None
    compression: None = None
    headers: dict[str, Any] | None = None
    is_eager: Literal[False] | None = None
    callbacks: list[dict[str, Any]] | None = None
    errbacks: list[dict[str, Any]] | None = None
    chain: list[dict[str, Any]] | None = None
    chord: dict[str, Any] | None = None

    @model_validator(mode="before")
    @classmethod
    def _refuse_internals(cls, headers: Any) -> Any:
        if not isinstance(headers, dict):
            return headers
        if names := CONTEXT_INTERNALS & headers.keys():
            raise ValueError(f'expected no "{min(names)}": Celery\'s Context needs that name')
        return headers


class CeleryHeader(BaseModel):
    """The schema of the message header `celery`, by which a writer sets a task's headers and options."""

    model_config = ConfigDict(strict=True, extra="forbid")

    headers: TaskHeaders = TaskHeaders()
    reply_to: str | None = None
    protocol: Literal[2] | None = None
    """2: the payload is the whole body of a task, `[args, kwargs, embed]`."""


class Task(NamedTuple):
    """The parts of a Celery task that are the same on every broker."""

    headers: dict[str, Any]
    body: bytes
    """The JSON text of `[args, kwargs, embed]`."""
    reply_to: str | None


def task_id_of(message: Message) -> str:
    """Return the task id from the header `celery`, or else the `message_id`. A shadow copy always uses its own
    `message_id`, or its result would replace the real task's."""
    match message.headers:
        case {"celery": {"headers": {"id": str(task_id)}}} if SHADOW not in message.headers:
            return task_id
        case _:
            return str(message.message_id)


def named(message: Message, options: NamingOptions) -> Message:
    """Return the message with the name of its task as its kind.

    A task that Celery or Django has built has its real name already, so only the table `names` can change it.
    """
    kind = message.kind
    if (name := options.name_of(kind)) == kind:
        return message
    match message.headers.get("celery"):
        case {"client": _} | {"protocol": 2} if kind not in options.names:
            return message
        case {"headers": dict(headers)} if DJANGO_TASK in headers and kind not in options.names:
            return message
        case _:
            return message._replace(kind=name)


def to_task(message: Message, task_id: str, json_types: Collection[str]) -> Task:
    """Return the message as a task whose name is its kind. `json_types` is the sink's option.

    Raises:
        Unsendable: a Celery worker could not read the task.
    """
    header = _celery_header(message, json_types)
    fixed_headers = {"id": task_id, "task": message.kind}
    if SHADOW in message.headers:
        fixed_headers[SHADOW] = message.headers[SHADOW]
        decode(digits_kept(fixed_headers[SHADOW]).encode(), json_types, f'header "{SHADOW}"')
    if replay := replay_of(message):
        fixed_headers[REPLAY] = str(replay)
    defaults = {"lang": "py", "root_id": task_id, "retries": 0}
    if runs_left(message.headers):
        # The retry limit is in the worker's code. The message can only set `retries`, so that earlier attempts count.
        attempts = message.headers[ATTEMPTS]
        defaults |= {"retries": attempts, ATTEMPTS: attempts, MAX_ATTEMPTS: message.headers[MAX_ATTEMPTS]}
    return Task(
        with_due_time(message, {**defaults, **header.get("headers", {}), **fixed_headers}),
        _body(message, json_types, whole=header.get("protocol") is not None),
        header.get("reply_to"),
    )


def with_due_time(message: Message, headers: dict[str, Any]) -> dict[str, Any]:
    """Return a task's checked headers. If the message is handed over early, their `eta` makes the worker wait."""
    due_s = due_at(message.headers)
    if due_s is None or due_s <= max(_eta_s(headers), 0):
        return headers
    return {**headers, "eta": datetime.fromtimestamp(min(due_s, _LAST_ETA_S), UTC).isoformat()}


def early_s(message: Message, headers: Mapping[str, Any]) -> float:
    """Return the seconds for which a task should still wait in the outbox: 0 if it is due soon, or handed over.

    A task that waited in a worker would use up the prefetch limit of a quorum queue, or outlast the visibility timeout
    of SQS.
    """
    seconds = _eta_s(headers) - datetime.now(UTC).timestamp()
    return seconds if seconds > _CLOCK_SKEW_S and DUE_AT not in message.headers else 0.0


def _eta_s(headers: Mapping[str, Any]) -> float:
    """Return a task's `eta` in seconds since 1970, or 0 if it has none."""
    if headers.get("eta") is None:
        return 0.0
    eta = datetime.fromisoformat(headers["eta"])
    return eta.replace(tzinfo=eta.tzinfo or UTC).timestamp()


def _celery_header(message: Message, json_types: Collection[str]) -> Mapping[str, Any]:
    header: Mapping[str, Any] | None = message.headers.get("celery")
    if header is None:
        return {}
    # Kombu decodes typed values before a worker looks at the headers.
    validate(CeleryHeader, decode(digits_kept(header).encode(), json_types, 'header "celery"'), 'header "celery{}"')
    return header


def validate[ModelT: BaseModel](model: type[ModelT], value: Any, location: str) -> ModelT:
    """Return the value as a `model`, or raise `Unsendable`. `location` names it in errors, with {} for a field's
    path.
    """
    try:
        return model.model_validate(value)
    except ValidationError as error:
        first_error = error.errors()[0]
        path = "".join(f".{step}" for step in first_error["loc"])
        problem = (
            "expected an object"
            if first_error["type"] == "model_type"
            else first_error["msg"].removeprefix("Value error, ")
        )
        raise Unsendable(f"{location.format(path)}: {problem[0].lower()}{problem[1:]}") from None


def whole_body(text: bytes, json_types: Collection[str] | None) -> bytes:
    """Return `text` if a worker can read it as `[args, kwargs, embed]`; else raise `Unsendable`. See `decode`."""
    match decode(text, json_types, "the payload"):
        case [list(), dict(), dict() | None as embed]:
            # A worker merges `embed` into the headers.
            validate(TaskHeaders, embed or {}, '"embed{}" in the payload')
            return text
        case _:
            raise Unsendable('"protocol" in header "celery": expected a payload of [args, kwargs, embed]')


def _body(message: Message, json_types: Collection[str], *, whole: bool) -> bytes:
    """Return the task's body, `[args, kwargs, embed]`, with the payload spliced in as text.

    An object becomes `kwargs`, an array `args`, anything else the only argument; with `whole`, the payload is the body
    already. Raises `Unsendable` if a Celery worker could not read it. `json_types` is the sink's option.
    """
    payload = message.payload
    if payload is None:
        raise Unsendable("a body of bytes: this sink sends JSON only")
    if whole:
        return whole_body(payload, json_types)
    match decode(payload, json_types, "the payload"):
        case dict():
            return _BODY % (b"[]", payload)
        case list():
            return _BODY % (payload, b"{}")
        case _:
            return _BODY % (b"[%b]" % payload, b"{}")
