"""The checks of `relay doctor` for Redis: durability, eviction, role, memory and permissions."""

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from importlib.resources import files
from typing import Any, Final

from sinks.base import SinkUnavailable
from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.quantities import about_size
from sinks.redis.connection import RedisConnection, request
from sinks.redis.errors import client_refused
from sinks.redis.server import read_info
from sinks.redis.url import RedisOptions

FULL_FRACTION: Final = 0.9
"""The fraction of `maxmemory` above which a server counts as full."""
OVERHEAD_BYTES: Final = 150
"""The approximate size of a message beside its payload: an entry's id, kind and time, or a job's attributes."""

_kind: Final = partial(BuiltInKind.on_page, "redis")

EVICTION: Final = _kind(
    "redis_eviction",
    "problem",
    "Redis deletes messages when it is full, so the relay keeps them in the outbox.",
    "Set maxmemory-policy to noeviction, also in redis.conf. Keep caches on another server.",
    when="Redis has `maxmemory` and an `allkeys-*` policy, and the sink does not have `allow_loss`.",
    check="`redis-cli info memory` shows `maxmemory` and `maxmemory_policy`.",
)
PERSISTENCE: Final = _kind(
    "redis_persistence",
    "advice",
    "After a crash, Redis has lost the messages since its last snapshot, and the relay has deleted them.",
    "Turn the append-only file on, also in redis.conf.",
    when="`appendonly` is off.",
    check="`redis-cli info persistence` shows `aof_enabled:0`. Even with `appendfsync everysec`, a crash can lose "
    "about a second of writes. To survive the loss of a host, add [replicas](../../sinks/redis.md).",
)
SAVE_FAILED: Final = _kind(
    "redis_save_failed",
    "problem",
    "Redis refuses writes while it cannot save, or loses them at its next restart.",
    "Read the log of Redis. Free its disk or correct the permissions of its folder, then save again.",
    when="The last snapshot, or the last write to the append-only file, failed. If Redis already rejects commands for "
    "this reason, the doctor reports `broker_unreachable` with the error `MISCONF` instead.",
    check="Look at the free disk space, at the permissions of the data folder, and at whether the host has enough "
    "memory for Redis to fork.",
)
MEMORY: Final = _kind(
    "redis_memory",
    "problem",
    "A full Redis refuses writes, including those of consumers, or evicts messages.",
    "Raise maxmemory if the host has the memory, add consumers, or give the sink a window.",
    when="The used memory plus the estimated size of the sink's due messages exceeds 90% of `maxmemory`. Without "
    "`maxmemory`, the limit is the host's memory. If the sink has a window, only the used memory counts.",
    check="Without the sink's key `maxlen`, a stream also keeps the entries that were consumed.",
)
REPLICA: Final = _kind(
    "redis_replica",
    "problem",
    "A replica refuses writes, or loses them at its next synchronization.",
    "Point the sink's url at the primary, or at the sentinels.",
    when="The sink points at a replica. This is common after a failover, if the sink's URL has a fixed address.",
    check="Run `redis-cli role`.",
)
DENIED: Final = _kind(
    "redis_denied",
    "problem",
    "Redis refuses the sink's writes, so the messages wait in the outbox.",
    "Allow the command and the key for the sink's user.",
    when="The sink's user may not run scripts, or may not write a queue, a stream or the fence records. Before "
    "Redis 7, the doctor can check only `EVAL` and the key patterns.",
    check="Compare `redis-cli acl getuser USER` with the "
    "[required permissions](../../sinks/redis.md#redis-acl-permissions).",
)
WRONG_TYPE: Final = _kind(
    "redis_wrong_type",
    "problem",
    "Redis refuses writes to this key with WRONGTYPE, so its messages wait in the outbox.",
    "Give the sink another stream, queue or database. The key probably belongs to another program.",
    when="The key of a queue or a stream holds another type of value. This check needs the command `TYPE`.",
)
WRONG_DATABASE: Final = _kind(
    "sidekiq_wrong_database",
    "problem",
    "The relay delivers the jobs, but no worker sees them.",
    "Give the sink the URL that Sidekiq uses. Jobs that were already sent stay in the old database.",
    when="Sidekiq has never run a job in the sink's Redis database, but is running in another database of that server.",
    check="Compare the number at the end of the sink's `url` with Sidekiq's `REDIS_URL`. If the other database "
    "belongs to another application, start your own Sidekiq.",
)
NO_WORKERS: Final = _kind(
    "sidekiq_no_workers",
    "advice",
    "The jobs wait in Redis until a worker listens to their queue.",
    "Start Sidekiq with these queues, or correct the sink's url, namespace or queue.",
    when="A queue has jobs, or is about to get some, and no running Sidekiq process lists it. This is expected "
    "while your workers are scaled to zero.",
)
UNKNOWN_CLASS: Final = _kind(
    "sidekiq_unknown_class",
    "problem",
    "The relay delivers these jobs, but none of them runs.",
    "Deploy the class to Sidekiq, or correct the sink's naming. Then retry or delete the failed jobs in Sidekiq.",
    when="A job that a relay has sent awaits a retry, or has died within a day, because Sidekiq lacks its class.",
)

Write = tuple[str, tuple[str, ...]]
"""An example of a sink's write: the Redis type of its key, and the command, whose first argument is that key."""


def examine_writes(connection: RedisConnection, writes: Sequence[Write]) -> Iterator[Finding]:
    """Yield a finding for each of these writes that the server would refuse. Nothing is written."""
    script = files("sinks.redis").joinpath("check_writes.lua").read_bytes()
    try:
        (results,) = connection.call(request("EVAL", script, 0, json.dumps(writes)))
    except SinkUnavailable as error:
        kind = DENIED if client_refused(error.reason) else NOT_CHECKED
        yield kind.found(f"running a script: {error.reason}")
        return
    for (expected, (command, key, *_)), result in zip(writes, results, strict=True):
        if result == b"denied":
            yield DENIED.found(f'{command} on key "{key}" is denied')
        elif result:
            yield WRONG_TYPE.found(f'key "{key}" is a {result.decode()}, but the sink needs a {expected}')


def examine_server(
    connection: RedisConnection, backlog: Backlog, share: float, sink_options: RedisOptions
) -> Iterator[Finding]:
    """Yield the findings about one server, which gets the fraction `share` of the backlog. Raises `SinkUnavailable` if
    it cannot be reached."""
    connection.open()
    options = connection.pool.connection_kwargs
    host, port = options.get("host", "localhost"), options.get("port", 6379)
    name = options.get("path") or f"{host}:{port}"
    address_arguments = ["-s", name] if "path" in options else ["-h", host, "-p", str(port)]
    cli = shlex.join(["redis-cli", *address_arguments])
    info = read_info(connection, "default")
    if hidden_fields := [
        field for field in ("maxmemory_policy", "maxmemory", "aof_enabled", "role") if field not in info
    ]:
        detail = f"Redis at {name} does not tell {', '.join(hidden_fields)}: the sink's user needs the command INFO"
        user = shlex.quote(options.get("username") or "default")
        yield NOT_CHECKED.found(detail, f"{cli} acl setuser {user} +info")
    if not sink_options.allow_loss:
        yield from _examine_eviction(info, name, cli)
    yield from _examine_durability(info, name, cli)
    yield from _examine_memory(info, name, cli, backlog, share)


def _examine_eviction(info: Mapping[str, Any], name: str, cli: str) -> Iterator[Finding]:
    policy = str(info.get("maxmemory_policy"))
    if info.get("maxmemory") and policy.startswith("allkeys-"):
        detail = f"Redis at {name} has maxmemory and maxmemory-policy {policy}"
        yield EVICTION.found(detail, f"{cli} config set maxmemory-policy noeviction")


def _examine_durability(info: Mapping[str, Any], name: str, cli: str) -> Iterator[Finding]:
    if info.get("role") == "slave":
        primary = f"{info.get('master_host')}:{info.get('master_port')}"
        yield REPLICA.found(f"Redis at {name} is a replica of {primary}", f"{cli} role")
    if info.get("aof_enabled") == 0:
        yield PERSISTENCE.found(f"Redis at {name} has no append-only file", f"{cli} config set appendonly yes")
    for field, retry_command in (("rdb_last_bgsave_status", "bgsave"), ("aof_last_write_status", "bgrewriteaof")):
        if info.get(field, "ok") != "ok":
            yield SAVE_FAILED.found(f"Redis at {name} could not write to disk ({field})", f"{cli} {retry_command}")


def _examine_memory(info: Mapping[str, Any], name: str, cli: str, backlog: Backlog, share: float) -> Iterator[Finding]:
    limit = info.get("maxmemory") or info.get("total_system_memory")
    used_bytes = info.get("used_memory", 0)
    backlog_bytes = 0 if backlog.has_window else round(share * (backlog.size + OVERHEAD_BYTES * backlog.messages))
    if limit and used_bytes + backlog_bytes > FULL_FRACTION * limit:
        detail = f"Redis at {name} uses {about_size(used_bytes)} of {about_size(limit)}"
        if backlog_bytes:
            detail += f", and the messages that wait need about {about_size(backlog_bytes)}"
        yield MEMORY.found(detail, f"{cli} config set maxmemory {2 * (used_bytes + backlog_bytes) // 2**20 + 1}mb")
