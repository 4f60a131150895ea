"""What the suite has to know of a library, and what its tests use."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, ClassVar, NamedTuple

import psycopg
import pytest

from relay.adopt.library import Library
from relay.adopt.mover import Mover
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.statements import statement

SINK = "main"
LATER_S = 3600.0
Conn = psycopg.Connection[Any]


class Moved(NamedTuple):
    """A message that a job became."""

    native_id: str
    kind: str
    key: str | None
    payload: str | None
    body: bytes | None
    headers: str
    attempts: int
    max_attempts: int | None
    due_in: float | None
    """Seconds; None: now."""
    message_id: Any


class NativeSide:
    """The library, as a test of it meets it. `LibraryContract` has the tests."""

    library: ClassVar[type[Library]]
    options: ClassVar[dict[str, Any]] = {}
    schema: ClassVar[str | None] = None
    table: ClassVar[str | None] = None
    has_queues: ClassVar[bool] = True
    shows_running: ClassVar[bool] = True
    """Whether its tables tell a job that runs from one that is done."""
    kinds: ClassVar[tuple[str, str]] = ("app.send", "app.other")
    """Two kinds of jobs."""
    volatile: ClassVar[frozenset[str]] = frozenset({"id"})
    """What two jobs of equal content differ in once they are finished: ids, times, who did it."""

    @pytest.fixture
    def url(self) -> str:
        """A database of this test's own, with the relay's schema."""
        raise NotImplementedError

    @abstractmethod
    def create(self, url: str) -> None:
        """Make the library's tables, as it does itself."""

    @abstractmethod
    def add(
        self, conn: Conn, count: int = 1, *, kind: str | None = None, queue: str | None = None, attempts: int = 0,
        due_in: float | None = None
    ) -> list[str]:  # fmt: skip
        """Add jobs as the library does, in one queue and of one kind unless it says otherwise; their ids, in the order
        in which the library runs them.

        Args:
            attempts: how often they failed before.
            due_in: seconds; None: now.
        """

    @abstractmethod
    def poison(self, conn: Conn) -> str | None:
        """Add a job whose body cannot be read; None where the table takes none."""

    @abstractmethod
    def claim(self, conn: Conn) -> str | None:
        """Claim the next job as a native worker does, and hold it; None where there is none. `conn` commits at once."""

    @abstractmethod
    def complete(self, conn: Conn, native_id: str) -> None:
        """Finish a job that `claim` gave, as a native worker does after a success."""

    @abstractmethod
    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        """What the library's tables hold of a job, whatever its state."""

    # What the tests use.

    @pytest.fixture
    def conn(self, url: str) -> Iterator[Conn]:
        """A session of an application or a native worker, with the library's tables and a sink."""
        self.create(url)
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(statement("adopt/testing/add_sink"), {"sink": SINK})
            yield conn

    def adoption(self, **keys: Any) -> AdoptionSettings:
        options = self.library.Options.model_validate(self.options)
        given: dict[str, Any] = {"library": self.library.name, "sink": SINK, "schema": self.schema, **keys}
        at = self.library.at(given["schema"], self.table, None, options)
        return AdoptionSettings(**given, name="jobs", options=options, at=at)

    @contextmanager
    def mover(self, url: str, share: int = 100, **keys: Any) -> Iterator[Mover]:
        """One that does not pause for native workers, unless it gets a `shared_rate`."""
        with closing(Database(url, brief=True)) as database:
            yield Mover(self.adoption(**{"shared_rate": 0, **keys}), database, wait=lambda _: True, share=share)

    def move_all(self, mover: Mover) -> None:
        """Until there is nothing to move, or no room."""
        while mover.round() == 0.0 or mover.undone:
            pass
        assert mover.trouble is None

    def moved(self, conn: Conn) -> list[Moved]:
        return [Moved(*row) for row in conn.execute(statement("adopt/testing/messages"))]

    def ids(self, conn: Conn) -> list[str]:
        return [one.native_id for one in self.moved(conn)]
