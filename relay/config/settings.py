"""The settings models: every key with its default and its checks, except the keys of a sink type.

Durations are stored as float seconds and sizes as int bytes, however they were written.
"""

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Annotated, Any, Final, Literal

from pydantic import AfterValidator, ConfigDict, Field, SerializeAsAny, ValidationInfo, field_validator

from relay.config.adoptions import AdoptionSettings
from relay.config.dashboard import DashboardSettings
from relay.config.http import HttpSettings
from relay.config.rate_limits import Rate, Window
from relay.config.rds_iam import check_region
from relay.config.schedules import Schedule
from relay.config.sources import Sources
from relay.config.types import Bucket, Count, Frozen, Lower, Seconds, Shards, Size, Url
from relay.config.watchdog import WatchdogSettings
from sinks import quantities
from sinks.base import Sink, SinkConfig, SinkOptions
from sinks.basics.patterns import covers
from sinks.contract.concurrency import Concurrent
from sinks.contract.sources import Consume, Subscription
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.sink import LargePayloadSink
from sinks.receipts import Consumed

BUCKETS: Final = 100
"""The number of buckets into which a route's `share` divides messages."""
GROUP_TEMPLATE: Final = re.compile(r"[^{}\0]*(\{(kind|(key|header\.[^:{}\0]+)(:[^{}\0]*)?)\}[^{}\0]*)+")
"""The form of `fair_by`. The function `relay.compile_routes` in the database evaluates its placeholders."""

SHARDS: Final = 64
"""The default number of shards of an ordered sink."""

MAX_PROCESSES: Final = 64
"""The maximum number of processes that one `relay run` starts."""

UNROUTED: Final = "unrouted"
"""The name under which messages without a route are kept; no sink may have it."""


class DatabaseSettings(Frozen):
    """The connection to the PostgreSQL database that has the outbox."""

    url: Url
    """A libpq connection string, as a URL or as `key=value` pairs.

    For TLS (SSL), add `sslmode=verify-full` and `sslrootcert`.
    """
    listen_url: Url | None = None
    """A direct connection, on which the relay receives notifications.

    Set it only if `url` goes through a pooler in transaction mode, which cannot deliver them. The relay then treats
    `url` as pooled.
    """
    standbys: tuple[Url, ...] = ()
    """The connection strings of the standbys.

    `relay doctor`, the dashboard and the watchdog look there for sessions that block vacuum on the primary.
    """
    backup_roles: tuple[str, ...] | None = None
    """The roles that run `pg_dump`. The setup and `relay doctor` check that they can read the schema `relay`.

    By default, these are the login roles that can read all of your tables and sequences, and can change no table. Set
    it to `[]` if none of those makes backups. The setting grants nothing.
    """
    notify: bool = True
    """If true, an idle relay asks writers to send NOTIFY, and listens for it. If false, it only polls."""
    timeout: Seconds = 30.0
    """The time limit of one statement, measured by the relay."""
    pool_size: Annotated[int, Field(ge=3, le=1000)] | None = None
    """The maximum number of connections that the workers of one process share.

    The default is 6, or two more than one sink can use at a time.
    """
    aws_iam_region: Annotated[str, AfterValidator(check_region)] | None = None
    """Log in with RDS IAM tokens that are signed for this AWS region, wherever a connection string has no password."""


class LogSettings(Frozen):
    """The relay's log. See docs/reference/log-events.md."""

    format: Literal["json", "human"] = Field(default_factory=lambda: "human" if sys.stderr.isatty() else "json")
    """The format of log lines. The default is `"human"` on a terminal, and `"json"` elsewhere."""
    level: Annotated[Literal["debug", "info", "warning", "error"], Lower] = "info"
    """The lowest level that is logged."""

    @field_validator("level", mode="before")
    @classmethod
    def _warn_is_warning(cls, level: object) -> object:
        return "warning" if str(level).strip().lower() == "warn" else level


class RunSettings(Frozen):
    """The processes that one `relay run` starts."""

    processes: Annotated[Count, Field(le=MAX_PROCESSES)] = 1
    """The number of relay processes. Each uses about one core at most, and has its own workers and connections.

    The option `--processes` overrides this setting.
    """


class Backoff(Frozen):
    """The delay before a retry is random (full jitter), up to a bound that grows exponentially."""

    base: Seconds = 1.0
    """The bound for the first retry."""
    max: Seconds = 600.0
    """The highest bound. It must be at least `base`."""

    @field_validator("max")
    @classmethod
    def _not_below_base(cls, max_delay: float, info: ValidationInfo) -> float:
        base = info.data.get("base", 0.0)
        if max_delay < base:
            raise ValueError(f"at least base ({quantities.format_duration(base)})")
        return max_delay


class SinkKeys(Frozen):
    """The settings that every sink has. Its other settings depend on its `type`.

    A sink's name has 1 to 63 characters from `a-z`, `0-9`, `_` and `-`. The name `unrouted` is reserved.
    """

    # The order of the fields matters: validators read earlier ones.
    type: Annotated[str, Field(description="a sink type")]
    """The sink's type, which is built in or comes from a plug-in. See docs/sinks/custom-sinks.md."""
    order: Literal["none", "key"] | None = None
    """With `"key"`, the sink is ordered: it delivers the messages of each key in order.

    That is the default wherever consumers can see the order. See docs/guides/ordering.md.
    """
    workers: Count = 1
    """The number of threads in each process that claim and send for this sink."""
    overlap: bool = False
    """If true, a second worker helps with a backlog, so that the CPU is not idle while a batch is on the network.

    The default is true for ordered Kafka and Redis sinks, except `bullmq`. It has no effect with several `workers`,
    with `rate`, `window` or `large_payloads`, or in sinks that make single calls. See docs/operations/tuning.md.
    """
    batch_messages: Count = 1000
    """The maximum number of messages in one batch.

    The default is 5000 for `kafka`, 500 for `http`, and 1000 more than `concurrency` for `local`. For `http`, it also
    limits how many requests per worker are repeated after a crash.
    """
    batch_bytes: Size = 4 * 2**20
    """The maximum size of one batch. A single larger message is still sent, up to `message_bytes`."""
    message_bytes: Size = 64 * 2**20
    """The largest message, counting its payload, headers and key. A larger one becomes dead.

    If it also exceeds `batch_bytes`, it is not even read, as that might exhaust the relay's memory. Brokers often allow
    less: Kafka, SQS and NATS 1 MiB, RabbitMQ 16 MiB. Redis allows 512 MiB.
    """
    linger: Annotated[quantities.Seconds, Field(le=60)] = 0.0
    """The minimum time between two claims of a worker, unless there is a backlog.

    It trades latency for load, as `linger.ms` does in Kafka: a message waits up to this long, and a steady flow takes
    fewer transactions. It must be at most a minute.
    """
    send_timeout: Seconds = 10.0
    """The time limit for sending one batch.

    For `http`, it limits one request, from the DNS lookup to the last response header.
    """
    lease: Seconds = 30.0
    """How long a claim lasts unless its relay renews it. It must be at least twice `send_timeout`."""
    max_attempts: Count = 20
    """The number of attempts after which a message becomes dead, which is the maximum of retries plus one.

    A message's own limit takes precedence.
    """
    backoff: Backoff = Field(default_factory=Backoff)
    """The delay between a message's attempts."""
    after_dead: Literal["skip", "block"] = "block"
    """In an ordered sink, what happens to a key after one of its messages has become dead.

    With `"block"`, the later messages wait for an operator. With `"skip"`, they are sent. An expired message or a
    schedule's tick never blocks its key.
    """
    client: dict[str, Any] = Field(default_factory=dict)
    """Options that the relay passes unchanged to the client library: redis-py, librdkafka or boto3.

    A `kafka` sink requires `bootstrap.servers`. For boto3, there are also `profile_name`, and a table `config` for
    `botocore.config.Config`. The types `http`, `rabbitmq`, `nats` and `local` refuse client options.
    """
    shards: Shards = SHARDS
    """In an ordered sink, the number of partitions that the keys are spread over. Change it with `relay reshard`."""
    strict: bool = False
    """If true, transactions that write the same key wait for each other, so the key's messages are in commit order.

    It applies only to ordered sinks.
    """
    rate: Rate | None = None
    """The rate limit for all relays together, such as `"500/s"`. See docs/guides/rate-limits.md."""
    burst: Count | None = None
    """With `rate`, the maximum number of messages sent at once. The default is what `rate` allows per second."""
    slow_start: Seconds = 30.0
    """With `rate`, the time that the sink takes to return to its full rate after an outage."""
    window: Window = Field(default_factory=Window)
    """Backpressure: limits on what may wait in the broker, such as `{ depth = 5000, age = "30s" }`."""
    history: Seconds | None = None
    """The minimum retention period for delivered messages, such as `"7d"`.

    By default, none are kept. With a history, `batch_bytes` must be at most 128 MiB. See
    docs/guides/history-and-replay.md.
    """
    fair_by: str | None = None
    """A template that gives each message its group, such as `"{header.tenant}"`.

    Groups take turns. It cannot use `{sink}` or `{message_id}`. See docs/guides/priority-and-fairness.md. An adopted
    table's rows take part only once they are in the outbox, which the adoption's `ahead` limits.
    """
    large_payloads: LargePayloads | None = None
    """The storage for payloads that the broker gets by reference. Without it, a message that is too large is dead."""
    for_handlers: bool = False
    """If true, a Kafka, SQS, SNS or Redis Streams sink adds the header `relay.job` where a handler needs it.

    The default is true if a local sink of this configuration consumes the sink. See docs/jobs/brokers.md.
    """

    @field_validator("fair_by")
    @classmethod
    def _names_a_group(cls, template: str | None) -> str | None:
        if template is not None and not GROUP_TEMPLATE.fullmatch(template):
            raise ValueError('a template with {header.NAME}, {key} or {kind}, such as "{header.tenant}"')
        return template

    @field_validator("burst", "slow_start")
    @classmethod
    def _only_with_rate(cls, value: Any, info: ValidationInfo) -> Any:
        if info.data.get("rate", 0) is None and value != SinkKeys.model_fields[str(info.field_name)].default:
            raise ValueError("this key only with rate: add that, or remove this")
        return value

    @field_validator("history")
    @classmethod
    def _batch_fits_a_row(cls, history: float | None, info: ValidationInfo) -> float | None:
        if history and info.data.get("batch_bytes", 0) > 128 * 2**20:
            raise ValueError("this key only with batch_bytes of at most 128MiB: a batch is kept as one row")
        return history

    @field_validator("lease")
    @classmethod
    def _twice_the_send_timeout(cls, lease: float, info: ValidationInfo) -> float:
        timeout = info.data.get("send_timeout", 0.0)
        if lease < 2 * timeout:
            raise ValueError(f"at least twice send_timeout ({quantities.format_duration(2 * timeout)})")
        return lease


class SinkSettings(SinkKeys):
    """One configured sink: `[sinks.NAME]` with its class and that class's own options."""

    name: str = Field(exclude=True)
    sink_class: type[Sink] = Field(exclude=True)
    options: SerializeAsAny[SinkOptions]
    order: Literal["none", "key"]
    shards: int
    """The number of shards, or 0 if `order` is `"none"`."""
    other_order: dict[str, Any] | None = Field(default=None, exclude=True)
    """If the configuration omits `order`: the fields that differ with the other order."""
    is_order_certain: bool = Field(default=True, exclude=True)
    """False if the default of `order` depends on a reference that could not be resolved."""
    source: SinkSettings | None = Field(default=None, exclude=True)
    """The sink whose broker this one consumes."""
    ordered_consumers: dict[str, Consume] = Field(default_factory=dict, exclude=True)
    """For an ordered sink, the `consume` setting of each ordered local sink that reads its broker, by sink name."""

    @property
    def consume(self) -> Consume | None:
        """The key `consume` of a local sink."""
        consume = getattr(self.options, "consume", None)
        return consume if isinstance(consume, Consume) else None

    @property
    def subscription(self) -> Subscription:
        """What this sink reads from the broker of `source`. Raises `ValueError` if it consumes nothing."""
        if (consume := self.consume) is None:
            raise ValueError(f'sink "{self.name}" consumes nothing')
        selection = (consume.group or self.name, consume.destinations, consume.kinds)
        return Subscription(*selection, self.ordered, self.lease, consume.foreign_kind, self.batch_bytes)

    @property
    def peak_workers(self) -> int:
        """The number of workers in one process during a backlog."""
        is_unsuited = self.rate or self.window or self.large_payloads or issubclass(self.sink_class, Concurrent)
        return max(self.workers, 2 if self.overlap and not is_unsuited else 1)

    @property
    def ordered(self) -> bool:
        """True if each key's messages are sent in id order."""
        return self.order == "key"

    def with_stored_order(self, shards: int) -> SinkSettings:
        """Return the settings for a sink that has `shards` shards in the database, or 0 if it is unordered there.

        If the configuration omits `order`, the result has the database's. Otherwise it is `self`.
        """
        if self.other_order is None or self.ordered == bool(shards):
            return self
        own_order = {name: getattr(self, name) for name in self.other_order}
        return self.model_copy(update={**self.other_order, "other_order": own_order})

    @property
    def runs_jobs(self) -> bool:
        """True if the sink runs application code. Such a sink fails to open only if that code cannot be loaded."""
        return issubclass(self.sink_class, Concurrent) and not self.sink_class.has_broker

    @property
    def awaits_consumers(self) -> bool:
        """True if a hand-over away from this sink also waits until its consumers have read its messages."""
        has_groups = issubclass(self.sink_class, Consumed) and bool(self.sink_class.consumer_groups(self.options))
        return has_groups or bool(self.ordered_consumers)

    @property
    def schedule_ahead_s(self) -> int | None:
        """Seconds before their time at which the broker gets scheduled messages; None: the relay keeps them."""
        return self.sink_class.schedule_ahead_s(self.options)

    @property
    def config(self) -> SinkConfig:
        """The argument for the constructor of `sink_class`."""
        return SinkConfig(self.name, self.options, self.send_timeout, self.ordered, self.client, bool(self.window))

    def new_sink(self, config: SinkConfig | None = None) -> Sink:
        """Return a new instance of `sink_class`, wrapped in `LargePayloadSink` if `large_payloads` is set."""
        sink = self.sink_class(config or self.config)
        return sink if self.large_payloads is None else LargePayloadSink(sink, self.large_payloads)


class Route(Frozen):
    """A route sends the messages of some kinds to a sink. See docs/guides/routing.md."""

    kind: Annotated[str, Field(min_length=1)]
    """A pattern for the message's kind. `*` matches any characters, and `?` matches one character."""
    sink: str
    """The name of a configured sink."""
    share: tuple[Bucket, Bucket] = (0, 100)
    """The part of the messages that the route takes.

    Each message falls into one of 100 buckets. The route takes the buckets from the first number up to, but not
    including, the second.
    """

    @field_validator("share")
    @classmethod
    def _rising(cls, share: tuple[int, int]) -> tuple[int, int]:
        if share[0] >= share[1]:
            raise ValueError("two rising numbers from 0 to 100, such as [0, 50]")
        return share


class BaseSettings(Frozen):
    """The settings that every command needs. Building them reads no broker's secret and loads no sink class."""

    model_config = ConfigDict(arbitrary_types_allowed=True)

    service: str | None = None
    """The owner of the file's sinks, routes, schedules and adoptions. See docs/operations/services.md."""
    database: DatabaseSettings
    log: LogSettings
    http: HttpSettings = HttpSettings()
    run: RunSettings = RunSettings()
    sink_names: tuple[str, ...]
    """The names of the configured sinks, including invalid ones."""
    sources: Sources = Field(exclude=True, repr=False)

    def database_url(self, *, listen: bool = False) -> str:
        """Return the connection string with its `${…}` references resolved again, as a password may have been rotated.

        With `listen`, it is `database.listen_url` if that is set. With `aws_iam_region`, it has a new IAM token.

        Raises:
            DatabaseUnavailable: a file that it refers to cannot be read now.
        """
        key = self._url_key(listen)
        return self.sources.current(("database", key), str(getattr(self.database, key)))

    def standby_urls(self) -> dict[str, Callable[[], str]]:
        """Return, by `host:port`, a function for each standby that returns its current connection string."""
        return self.sources.servers(("database", "standbys"), self.database.standbys)

    def database_origin(self, *, listen: bool = False) -> str:
        """Return where the connection string is set, for error messages: a variable's name, or the key and file.

        With `listen`, it is about `database.listen_url` if that is set.
        """
        key = self._url_key(listen)
        return self.sources.variable(("database", key)) or f"database.{key} in {self.sources.file}"

    def _url_key(self, listen: bool) -> str:
        return "listen_url" if listen and self.database.listen_url is not None else "url"


class Settings(BaseSettings):
    """The whole configuration."""

    sinks: dict[str, SinkSettings]
    routes: tuple[Route, ...]
    schedules: dict[str, Schedule] = Field(default_factory=dict)
    broken: dict[str, list[str]] = Field(default_factory=dict)
    """The problems of each sink that `load_usable` left out, by name."""
    broken_adoptions: dict[str, list[str]] = Field(default_factory=dict)
    """The problems of each adoption that `load_usable` left out, by name."""
    adopt: dict[str, AdoptionSettings] = Field(default_factory=dict)
    watchdog: WatchdogSettings = Field(default_factory=WatchdogSettings)
    dashboard: DashboardSettings = Field(default_factory=DashboardSettings)
    """The `[dashboard]` section, if `load` was called with `brokers=True`; otherwise the defaults.

    The same holds for `watchdog`. Both are only for checking and showing. The dashboard and the watchdog read their own
    sections.
    """


def share_gaps(routes: Sequence[Route]) -> list[str]:
    """Return a problem line for each kind pattern whose routes' shares do not cover all 100 buckets.

    `admin/status_checks/share_gaps` checks the same in SQL.
    """
    kinds = {route.kind for route in routes if route.share != (0, BUCKETS)}
    shares: dict[str, list[tuple[int, int]]] = {}
    for route in routes:
        shares.setdefault(route.kind, []).append(route.share)
    wildcard_patterns = [pattern for pattern in shares if "*" in pattern]
    problems = []
    for kind in sorted(kinds):
        if not _gaps(shares[kind]):
            continue
        covering_patterns = [pattern for pattern in (kind, *wildcard_patterns) if covers(pattern, kind)]
        if gaps := _gaps(share for pattern in covering_patterns for share in shares[pattern]):
            buckets = ", ".join(map(str, gaps))
            problems.append(f'routes of kind "{kind}" leave buckets out: {buckets}; these messages would go to no sink')
    return problems


def _gaps(shares: Iterable[tuple[int, int]]) -> list[list[int]]:
    covered_buckets = {bucket for low, high in shares for bucket in range(low, high)}
    uncovered_buckets = [bucket for bucket in range(BUCKETS) if bucket not in covered_buckets]
    islands = groupby(enumerate(uncovered_buckets), lambda pair: pair[1] - pair[0])
    runs = [[bucket for _, bucket in run] for _, run in islands]
    return [[run[0], run[-1] + 1] for run in runs]
