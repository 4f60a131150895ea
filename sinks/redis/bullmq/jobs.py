"""Encodes messages as BullMQ jobs, with BullMQ's own client: it supplies the keys, the arguments and the Lua scripts.

`Queue.addBulk` is not used, because it would parse and rewrite each payload, retry by itself, and lose all results if
one job fails. Instead, the client gets a stub connection that returns each script call without executing it.

This goes beyond BullMQ's documented API, so revisit it with each major version.
"""

from functools import lru_cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from bullmq import Job
from pydantic import ValidationError

from relay.basics.private_api import private_api
from sinks.base import BadOption, Message, SinkConfig, Unsendable, read_headers
from sinks.redis.bullmq.options import EXPECTED_QUEUE, BullMqOptions, JobOptions, is_queue_name
from sinks.shared.attempts import runs_left
from sinks.shared.preview import Preview
from sinks.wire import destination_of, digits_kept, idempotency_key

with private_api("bullmq"):
    from bullmq.backends import RedisBackend
    from bullmq.redis_connection import SCRIPT_DEFINITIONS, loadScript

HEADER: Final = "bullmq"
_SCRIPTS: Final = ("addStandardJob", "addPrioritizedJob")

SCRIPT: Final = "\n".join(
    [
        "local bullmq = {}",
        *(
            f"function bullmq.{name}(KEYS, ARGV, redis)\n{loadScript(SCRIPT_DEFINITIONS[name])}\nend"
            for name in _SCRIPTS
        ),
        Path(__file__).with_name("add_jobs.lua").read_text(encoding="utf-8"),
    ]
).encode()
"""BullMQ's scripts, wrapped as Lua functions, followed by `add_jobs.lua`."""


class EncodedJob(NamedTuple):
    """A call of one of BullMQ's scripts that adds a job."""

    queue: str
    id: str
    script: tuple[str, ...]
    """The script's name, then its keys."""
    arguments: tuple[bytes, bytes, bytes]
    """The job's id, name and time in MessagePack; its data; its options in MessagePack."""


def _capture_call(name: str, keys: list[str], args: list[Any], client: None) -> tuple[tuple[str, ...], list[Any]]:
    return (name, *keys), args


_STUB_CONNECTION: Final = SimpleNamespace(conn=None, commands={name: partial(_capture_call, name) for name in _SCRIPTS})


@lru_cache(maxsize=1024)
def _stub_queue(prefix: str, name: str) -> SimpleNamespace:
    """Return a stub with the queue attributes that a `Job` needs."""
    backend = RedisBackend(name, _STUB_CONNECTION, prefix=prefix)
    return SimpleNamespace(backend=backend, qualifiedName=backend.qualifiedName)


with private_api("bullmq"):
    _ = [getattr(_stub_queue("bull", "probe").backend.scripts, name) for name in _SCRIPTS]


class JobMaker:
    """Encodes messages as jobs, by one sink's options."""

    def __init__(self, config: SinkConfig[BullMqOptions]) -> None:
        self._config = config
        self._defaults = config.options.job_options.explicit_options()
        if config.ordered and self._defaults.get("lifo"):
            raise BadOption("job_options", 'options without lifo, which would break order = "key"')

    def queue_of(self, message: Message) -> str:
        """Return the name of a message's queue. Raises `Unsendable` if the rendered name is invalid."""
        template = self._config.options.queue
        name = template.render(message, self._config.name)
        if not is_queue_name(name):
            raise template.refusal(name, EXPECTED_QUEUE)
        return destination_of(message, name)

    def key(self, queue: str, name: str) -> str:
        """Return the Redis key of a job's id, or of a part of the queue such as `wait`."""
        return f"{_stub_queue(self._config.options.prefix, queue).qualifiedName}:{name}"

    def make(self, message: Message, now_ms: int) -> EncodedJob:
        """Return a message's job, added at `now_ms` since 1970. Raises `Unsendable` if it can never be sent."""
        if message.payload is None:
            raise Unsendable("a body of bytes: the data of a job is JSON")
        name = self.queue_of(message)
        queue = _stub_queue(self._config.options.prefix, name)
        job_id = idempotency_key(message)
        job_options = self._job_options(message)
        if 0 < job_options.get("sizeLimit", 0) < len(message.payload):  # Only Node's client checks this.
            raise Unsendable(
                f"the payload has {len(message.payload)} bytes, and sizeLimit is {job_options['sizeLimit']}"
            )
        job = Job(queue, self._config.options.name_of(message.kind), None, {**job_options, "jobId": job_id})
        job.timestamp = now_ms
        scripts = queue.backend.scripts
        add = scripts.addPrioritizedJob if job.priority else scripts.addStandardJob
        script, (identity, _, options, *_) = add(job, now_ms)
        return EncodedJob(name, job_id, script, (identity, message.payload, options))

    def preview(self, message: Message) -> Preview:
        """Return the name, the data and the options of a message's job. Raises `Unsendable` as `make` does."""
        self.make(message, 0)
        options = self._job_options(message)
        retry = {"attempts": 1} | {name: options[name] for name in ("attempts", "backoff") if name in options}
        headers = read_headers(options.get("outboxHeaders", "{}"))
        return Preview(self._config.options.name_of(message.kind), message.payload, headers, retry)

    def _job_options(self, message: Message) -> dict[str, Any]:
        options = dict(self._defaults)
        headers = dict(message.headers)
        if runs := runs_left(headers):
            options["attempts"] = runs
        if (overrides := headers.pop(HEADER, None)) is not None:
            try:
                options |= JobOptions.model_validate(overrides).explicit_options()
            except ValidationError as error:
                field = "".join(f".{step}" for step in error.errors()[0]["loc"][:1])
                raise Unsendable(f'header "{HEADER}{field}": not a job option that can be set, or not valid') from None
            for name in ("priority", "lifo") if self._config.ordered and message.key is not None else ():
                if options.get(name, 0) != self._defaults.get(name, 0):
                    raise Unsendable(f'header "{HEADER}.{name}": it would break the order of the key')
        if message.key is not None:
            options["outboxKey"] = message.key
        if headers:
            # Store the headers as JSON text, because Redis's Lua would round numbers and turn empty arrays into
            # objects.
            try:
                options["outboxHeaders"] = digits_kept(headers, ascii_only=True)
            except ValueError:
                raise Unsendable("headers: one holds NaN or Infinity, which no JSON reader has to take") from None
        return options
