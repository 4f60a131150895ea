"""Reads streams and their consumers by the JetStream API, for the window, the ramp and the doctor."""

from collections.abc import Mapping
from typing import Any

from sinks.nats.connection import NatsConnection


async def streams_of(connection: NatsConnection, subject: str) -> list[str]:
    """Return the names of the streams that store a subject, which may contain wildcards.

    The server lists only the streams of one account and domain, so a stream elsewhere may store the subject too.
    """
    return await _all_pages(connection, f"{connection.api}.STREAM.NAMES", "streams", subject=subject)


async def stream_info(connection: NatsConnection, stream: str) -> Mapping[str, Any]:
    """Return a stream's `config` and `state`."""
    return await connection.request(f"{connection.api}.STREAM.INFO.{stream}", {})


async def consumers_of(connection: NatsConnection, stream: str) -> list[Any]:
    """Return the configuration and the state of each consumer of a stream."""
    return await _all_pages(connection, f"{connection.api}.CONSUMER.LIST.{stream}", "consumers")


def filters_of(consumer: Mapping[str, Any]) -> tuple[str, ...]:
    """Return a consumer's subject filters. An empty string matches all subjects."""
    config = consumer["config"]
    return tuple(sorted(config.get("filter_subjects") or [config.get("filter_subject", "")]))


async def depth_of(connection: NatsConnection, stream: str) -> int:
    """Return the number of a stream's messages that consumers have not received. Without consumers, all count.

    Consumers with the same filter get the same messages, so the slowest counts. Those with different filters add up.
    """
    pending_by_filter: dict[tuple[str, ...], int] = {}
    for consumer in await consumers_of(connection, stream):
        subjects = filters_of(consumer)
        pending_by_filter[subjects] = max(pending_by_filter.get(subjects, 0), consumer["num_pending"])
    stored_count: int = (await stream_info(connection, stream))["state"]["messages"]
    return min(sum(pending_by_filter.values()), stored_count) if pending_by_filter else stored_count


async def _all_pages(connection: NatsConnection, api: str, field: str, **content: str) -> list[Any]:
    entries: list[Any] = []
    while True:
        page = await connection.request(api, {**content, "offset": len(entries)})
        entries += page.get(field) or []
        if not page.get(field) or len(entries) >= page["total"]:
            return entries
