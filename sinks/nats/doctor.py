"""The checks of `relay doctor` for NATS: a sink's streams, their settings, and the user's permissions."""

import shlex
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.nats.connection import NatsConnection, Refused
from sinks.nats.losses import discards_oldest, discards_unread, size_limits
from sinks.nats.streams import stream_info, streams_of
from sinks.nats.subjects import matches
from sinks.quantities import about_duration, about_size

LEASES_IN_WINDOW: Final = 2
"""The minimum duplicate window, as a multiple of the lease. After a crash, a message is sent again once its lease has
expired and its claim has been reaped.
"""

_kind: Final = partial(BuiltInKind.on_page, "nats")

MISSING: Final = _kind(
    "nats_stream_missing",
    "problem",
    "The messages for this subject wait in the outbox until a stream stores it.",
    "Enable JetStream and create the stream, or correct the sink's subject, account or domain.",
    when="Either no stream has the subject, or JetStream is not enabled for the account.",
    check="Run `nats stream ls` and `nats account info`. The doctor does not follow subject mappings or imports from "
    "other accounts, so the finding can be wrong if you use those.",
)
DENIED: Final = _kind(
    "nats_denied",
    "problem",
    "The relay may not publish these messages, so they wait in the outbox.",
    "Allow the sink's user to publish to the subject.",
    when="The sink's user may not publish to a subject. The doctor can check this only with NATS 2.10 or later.",
)
DUPLICATE_WINDOW: Final = _kind(
    "nats_duplicate_window",
    "problem",
    "The stream may have forgotten a message when it is sent again after a relay's crash, and then stores it twice.",
    "Make the stream's duplicate window at least twice the sink's lease, and longer than the outages that you expect.",
    when="The stream's duplicate window is shorter than twice the sink's `lease`.",
    check="Look at the stream's `max_age`, because the window cannot be longer than that.",
)
REFUSES: Final = _kind(
    "nats_stream_refuses",
    "problem",
    "The stream does not acknowledge messages, so they wait in the outbox.",
    "Turn no_ack off. Raise the limits of a full stream. Replace a sealed stream.",
    when="The stream has `no_ack`, is sealed, or is full and has the discard policy `new`.",
    check="`nats stream info STREAM` shows the settings and the size.",
)
DROPS: Final = _kind(
    "nats_no_interest",
    "problem",
    "The stream would delete each message at once, so the relay keeps the messages in the outbox.",
    "Create the durable consumers. If the messages need none, give the sink allow_loss = true.",
    when="A stream with interest retention has no consumer.",
    check="`nats stream info STREAM` shows the retention and the number of consumers.",
)
DISCARDS: Final = _kind(
    "nats_stream_discards",
    "problem",
    "The stream would delete unread messages when it is full, so the relay keeps the messages in the outbox.",
    "Give the stream the discard policy new. To accept the loss, give the sink allow_loss = true.",
    when="A stream with work-queue or interest retention has a size limit and the discard policy `old`, and the sink "
    "has no `window`.",
    check="`nats stream info STREAM` shows the retention, the limits and the discard policy.",
)
VOLATILE: Final = _kind(
    "nats_stream_may_lose",
    "advice",
    "The stream can lose messages that it has acknowledged, and that the relay has deleted from the outbox.",
    "Use file storage. With a limit on messages or bytes, use the discard policy new, or give the sink a window. A "
    "limit for each subject also needs discard_new_per_subject. Make max_age longer than any outage of a consumer.",
    when="The stream is kept in memory, deletes its oldest messages when it is full, or has `max_msgs_per_subject`. Or "
    "it has `max_age` together with work-queue or interest retention.",
    check="`nats stream info STREAM` shows the settings.",
)
SIZE: Final = _kind(
    "nats_size_limit",
    "problem",
    "A message that is larger than the limit becomes dead.",
    "Raise the server's max_payload or the stream's max_msg_size, or give the sink large_payloads.",
    when="One of the first due messages exceeds the server's `max_payload` or the stream's `max_msg_size`. The doctor "
    "checks `max_msg_size` only if the sink's subjects lead to a single stream.",
    check="`relay dead list` shows the messages that are already dead. Requeue them after the fix.",
)


async def examine(connection: NatsConnection, pattern: str, backlog: Backlog) -> list[Finding]:
    """Return the findings about the backlog's subjects, or about all subjects of `pattern` if there is no backlog."""
    findings = await _examine_permissions(connection, backlog)
    if backlog.largest > connection.max_payload:
        limit = about_size(connection.max_payload)
        largest = about_size(backlog.largest)
        findings.append(SIZE.found(f"the server's max_payload is {limit}; a waiting message has {largest}"))
    if not backlog.destinations and pattern == ">":
        return [*findings, NOT_CHECKED.found("streams: subjects depend on the messages, and none is waiting")]
    streams: dict[str, None] = {}
    try:
        for subject in backlog.destinations or (pattern,):
            names = await streams_of(connection, subject)
            streams |= dict.fromkeys(names)
            if not names:
                findings.append(await _missing_stream_finding(connection, subject))
        for name in streams:
            # With several streams, the largest message may belong to a different stream.
            largest_bytes = backlog.largest if len(streams) == 1 else 0
            findings += _examine_stream(await stream_info(connection, name), backlog, largest_bytes)
    except Refused as error:
        if error.denied:
            findings.append(NOT_CHECKED.found(f"streams and their duplicate windows: {error}"))
        else:
            findings.append(MISSING.found(f"JetStream is not available: {error}", "nats account info"))
    return findings


async def _missing_stream_finding(connection: NatsConnection, subject: str) -> Finding:
    """Return the finding for a subject without a stream. If the server has domains, the stream may be in another."""
    what = f'no stream has the subject "{subject}"'
    if not connection.domain:
        with suppress(Refused):
            account = await connection.request("$JS.API.INFO", {})
            if domain := account.get("domain"):
                return NOT_CHECKED.found(
                    f'other JetStream domains: in "{domain}" {what}; set the key domain to that of yours'
                )
    return MISSING.found(what, "nats stream ls")


def _examine_stream(info: Mapping[str, Any], backlog: Backlog, largest: int) -> Iterator[Finding]:
    config = info["config"]
    state = info["state"]
    stream = f'stream "{config["name"]}"'
    command = shlex.join(["nats", "stream", "info", config["name"]])
    window = config.get("duplicate_window", 0) / 1e9
    min_window = LEASES_IN_WINDOW * backlog.lease
    if window < min_window:
        what = (
            f"{stream} has a duplicate window of {about_duration(window)}; the lease is {about_duration(backlog.lease)}"
        )
        edit_command = shlex.join(
            ["nats", "stream", "edit", config["name"], f"--dupe-window={max(min_window, 120):.0f}s"]
        )
        yield DUPLICATE_WINDOW.found(what, edit_command)
    if config.get("no_ack") or config.get("sealed"):
        yield REFUSES.found(f"{stream} {'is sealed' if config.get('sealed') else 'has no_ack'}", command)
    elif config["discard"] == "new" and any(state[name] >= limit for name, limit in size_limits(config).items()):
        yield REFUSES.found(f"{stream} is full", command)
    if config["retention"] == "interest" and not state["consumer_count"]:
        yield DROPS.found(f"{stream} has interest retention and no consumer", command)
    if config["storage"] == "memory":
        yield VOLATILE.found(f"{stream} is kept in memory", command)
    if discards_oldest(config) and not backlog.has_window:
        kind = DISCARDS if discards_unread(config) else VOLATILE
        yield kind.found(f"{stream} deletes its oldest messages when it is full, consumed or not", command)
    # The next two losses happen even with the discard policy "new", or with a window, which counts the whole stream.
    limit = config.get("max_msgs_per_subject", 0)
    if limit > 0 and not config.get("discard_new_per_subject"):
        yield VOLATILE.found(
            f"{stream} keeps only the last {limit:,} of each subject's messages, consumed or not", command
        )
    age = config.get("max_age", 0) / 1e9 if config["retention"] != "limits" else 0
    if age:
        yield VOLATILE.found(f"{stream} deletes a message that is not consumed within {about_duration(age)}", command)
    if 0 < config.get("max_msg_size", 0) < largest:
        what = f"{stream} takes {about_size(config['max_msg_size'])}; a waiting message has {about_size(largest)}"
        yield SIZE.found(what, command)


async def _examine_permissions(connection: NatsConnection, backlog: Backlog) -> list[Finding]:
    if not backlog.destinations:
        return []
    try:
        user = await connection.request("$SYS.REQ.USER.INFO", {}, time.monotonic() + 2)
    except Refused as error:
        return [NOT_CHECKED.found(f"the permission to publish, which servers from 2.10 on can tell: {error}")]
    permissions = user.get("data", {}).get("permissions") or {}
    rules = permissions.get("publish") or {}
    return [
        DENIED.found(f'the user may not publish to "{subject}"')
        for subject in backlog.destinations
        if not _may_publish(rules, subject)
    ]


def _may_publish(rules: Mapping[str, Any], subject: str) -> bool:
    """Return whether a user's publish permissions admit a subject. Without a list `allow`, all subjects are allowed."""
    if not any(matches(pattern, subject) for pattern in rules.get("allow") or [">"]):
        return False
    return not any(matches(pattern, subject) for pattern in rules.get("deny") or [])
