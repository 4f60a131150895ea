"""The Celery sink: pushes each message as a task in Celery's protocol 2, as kombu's Redis transport does."""

import json
from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime
from functools import cache, partial
from typing import Annotated, Final

from pydantic import field_validator

from sinks.base import BadOption, Batch, Message, SinkConfig, Unsendable
from sinks.receipts import Tracked, Tracker
from sinks.redis.connection import bulk, pairs
from sinks.redis.doctor import Write
from sinks.redis.fence import SAMPLE_JOBS, JobSink, extrapolate
from sinks.redis.plan import Command, Push, check_size
from sinks.redis.results import CeleryTracker
from sinks.redis.stream import is_stream_name
from sinks.redis.url import RedisOptions, RedisUrl, no_cluster
from sinks.shared.envelopes.celery import named, task_id_of
from sinks.shared.envelopes.celery_client import ClientHeader, ContentTypes, client_header
from sinks.shared.envelopes.kombu import CHOSEN_BY_TASK, document_of, text_of
from sinks.shared.names import NamingOptions
from sinks.shared.preview import Preview, Previewed, task_preview
from sinks.template import Template
from sinks.window import Load, Wanted
from sinks.wire import destination_of, quoted

EXPECTED_QUEUE: Final = (
    "a queue's name without control characters, which is no key of Celery (unacked, _kombu.…, celery-task-meta-…), of "
    "Sidekiq or of the relay"
)
_RESERVED: Final = frozenset({"", "unacked", "unacked_index", "unacked_mutex"})
_RESERVED_PREFIXES: Final = ("_kombu.", "celery-task-meta-", "celery-taskset-meta-", "chord-unlock-")

SEPARATORS: Final = ("\x06\x16", ":")
"""The separators between a queue's name and a priority in a Redis key: kombu's default, and the value that Celery's
manual suggests for the transport option `sep`.
"""


def is_queue_name(name: str) -> bool:
    """Return whether `name` is a safe queue name. It becomes the Redis key, so it must not collide with a reserved
    key."""
    return is_stream_name(name) and name not in _RESERVED and not name.startswith(_RESERVED_PREFIXES)


class CeleryOptions(NamingOptions, RedisOptions):
    """The settings of a sink for Celery on Redis. See docs/sinks/celery.md."""

    url: Annotated[RedisUrl, no_cluster("this sink")]
    """The URL of one Redis server, or of sentinels. A cluster is refused."""
    queue: Template = CHOSEN_BY_TASK
    """The template that gives each message's Celery queue."""
    prefix: str = ""
    """The prefix of every queue's key, as Celery's transport option `global_keyprefix`."""
    json_types: tuple[str, ...] = ()
    """Further `__type__` values that a message's JSON may use: those that the Celery workers have registered with
    `kombu.utils.json.register_type`. A message with an unknown one is rejected."""
    content_types: ContentTypes = ()
    """The content types of other serializers that a task may use, besides `application/json`."""

    @field_validator("queue")
    @classmethod
    def _check_queue(cls, queue: Template) -> Template:
        if not is_queue_name(queue.constant or queue.text):
            raise ValueError(EXPECTED_QUEUE)
        return queue


class CelerySink(JobSink[CeleryOptions], Tracked, Previewed):
    """A sink that pushes each message as a Celery task to a queue in Redis. The kind gives the task's name."""

    Options = CeleryOptions
    measures = frozenset({"depth", "memory", "queues", "unacked"})
    tag_path = ("celery", "headers")
    cluster_refusal = "a node of a Redis Cluster: a sink for Celery needs one server, or Sentinel"

    def __init__(self, config: SinkConfig[CeleryOptions]) -> None:
        super().__init__(config)
        config.options.queue.check("queue", config.name, is_queue_name, EXPECTED_QUEUE)

    @classmethod
    def takes_hand_over(cls, options: CeleryOptions) -> bool:
        return True

    def fingerprint(self) -> str:
        options = self.config.options
        return f"{self.location} celery {options.prefix} queue {options.queue}"

    def key_of(self, message: Message) -> str:
        return self._key(self._queue_of(message), client_header(message))

    def _queue_of(self, message: Message) -> str:
        template = self.config.options.queue
        queue = template.render(message, self.config.name)
        if not is_queue_name(queue):
            raise template.refusal(queue, EXPECTED_QUEUE)
        return destination_of(message, queue)

    def _key(self, queue: str, client: ClientHeader | None) -> str:
        """Return the key of the list that takes a task for `queue`, or the Pub/Sub channel of a broadcast."""
        prefix = self.config.options.prefix
        if client is None:
            return prefix + queue
        if client.prefix not in (None, prefix):
            client_prefix = quoted(client.prefix or "")
            raise Unsendable(f"the application's global_keyprefix is {client_prefix}: give the sink the same prefix")
        if client.broadcast:
            if self.config.options.queue != CHOSEN_BY_TASK or ".pidbox" in queue or queue.startswith("celeryev"):
                raise Unsendable("a broadcast: expected a sink with the default queue, and no exchange of Celery's own")
            database = "{db}" if client.literal_db else self.location.options.get("db", 0)
            return f"{prefix}/{database}.{queue}"
        if not is_queue_name(queue + client.list_suffix.replace(SEPARATORS[0], " ")):
            raise Unsendable(f'header "celery.list_suffix": expected {EXPECTED_QUEUE}')
        return prefix + queue + client.list_suffix

    def job_id(self, message: Message) -> str:
        return task_id_of(message)

    def preview(self, message: Message) -> Preview:
        return task_preview(message, self.config.options)

    def tracker(self, ledger: str, notes: dict[str, object]) -> Tracker:
        return CeleryTracker(self._primary, ledger, self.config.options.prefix)

    def check_window(self, wanted: Wanted) -> None:
        if wanted.depth and not (wanted.queues or self.config.options.queue.constant):
            raise BadOption("window.queues", 'the queues to count, such as ["celery"], because messages choose theirs')

    def waiting(self, wanted: Wanted) -> Load:
        """Return the number of tasks in the measured queues, at any priority."""
        options = self.config.options
        queues = {*wanted.queues} or {options.queue.constant or ""}
        keys = {options.prefix + queue for queue in queues}
        depth = sum(self._read("LLEN", key) for key in keys)
        priority_keys = {f"{key}{separator}{step}" for key in keys for separator in SEPARATORS for step in range(1, 10)}
        depth += sum(filter(None, self._read_optional(*(("LLEN", key) for key in priority_keys - keys))))
        return Load(depth + (self._count_unacked(queues) if wanted.unacked else 0))

    def _count_unacked(self, queues: Collection[str]) -> int:
        """Return the number of tasks of `queues` that workers hold unacknowledged, except those with a later `eta`."""
        key = self.config.options.prefix + "unacked"
        total = self._read("HLEN", key)
        cursor = b"0"
        sample: dict[bytes, bytes] = {}
        while total and len(sample) < SAMPLE_JOBS:
            cursor, page = self._read("HSCAN", key, cursor, "COUNT", SAMPLE_JOBS)
            sample |= pairs(page)
            if cursor == b"0":
                break
        return extrapolate([_is_due_in(entry, queues) for entry in sample.values()], total)

    def _example_writes(self, destinations: Sequence[str]) -> list[Write]:
        # The destination of a broadcast is a Pub/Sub channel, and not a key.
        channels = f"{self.config.options.prefix}/"
        return [("list", ("LPUSH", key, "")) for key in destinations if not key.startswith(channels)]

    def pusher(self, batch: Batch) -> Callable[[Message], Push]:
        lpush = cache(lambda key: Command(key, "LPUSH", key, variadic=True))
        options = self.config.options
        wrap = partial(
            document_of,
            keeps_route=options.queue == CHOSEN_BY_TASK,
            json_types=options.json_types,
            content_types=options.content_types,
        )

        def push(message: Message) -> Push:
            queue = self._queue_of(message)
            client = client_header(message)
            key = self._key(queue, client)
            task = text_of(wrap(named(message, options), client, queue), client)
            check_size(task, self.fence.largest_argument)
            command = Command(key, "PUBLISH", key) if client and client.broadcast else lpush(key)
            return command, bulk(task), 1

        return push


def _is_due_in(entry: bytes, queues: Collection[str]) -> bool:
    """Return whether an entry of kombu's hash `unacked`, `[task, exchange, routing key]`, is a due task of `queues`."""
    try:
        task, _, queue = json.loads(entry)
        eta = task["headers"].get("eta")
        due_at = None if eta is None else datetime.fromisoformat(eta)
        if queue not in queues:
            return False
        return due_at is None or due_at.replace(tzinfo=due_at.tzinfo or UTC) <= datetime.now(UTC)
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return False
