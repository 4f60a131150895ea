"""Runs a test once with each kind of connection that an application may write through."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from tests.harness.writers import WRITERS, Writer

Suite = Callable[[Callable[[Writer], Awaitable[None]]], None]


class Undo(Exception):
    """Raised to leave a transaction without committing it."""


@pytest.fixture(params=sorted(WRITERS))
def with_writer(request: pytest.FixtureRequest, relay_database_url: str) -> Suite:
    """Runs a coroutine function with a fresh connection of each kind."""

    def run(work: Callable[[Writer], Awaitable[None]]) -> None:
        async def whole() -> None:
            async with WRITERS[request.param](relay_database_url) as writer:
                await work(writer)

        asyncio.run(whole())

    return run


def is_asynchronous(writer: Writer) -> bool:
    return hasattr(writer.conn, "__aenter__") or type(writer.conn).__module__.startswith("asyncpg")
