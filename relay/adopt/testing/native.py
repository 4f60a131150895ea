"""The methods that a library's test class must implement, and the helpers that the suite's tests use."""

from abc import abstractmethod
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, ClassVar, NamedTuple

import psycopg
import pytest

from relay.adopt.library import Library
from relay.adopt.testing.mover import SteppedMover
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database

SINK = "main"
LATER_S = 3600.0
Conn = psycopg.Connection[Any]


class Moved(NamedTuple):
    """The outbox row that a job became."""

    native_id: str
    kind: str
    key: str | None
    payload: str | None
    body: bytes | None
    headers: str
    attempts: int
    max_attempts: int | None
    due_in: float | None
    """Seconds until the message is due; None: now."""
    message_id: Any


class NativeSide:
    """Base of the contract suite, whose abstract methods stand in for the library's producer and worker.

    The test class of each adapter implements them. `LibraryContract` adds the tests.
    """

    library: ClassVar[type[Library]]
    options: ClassVar[dict[str, Any]] = {}
    schema: ClassVar[str | None] = None
    table: ClassVar[str | None] = None
    has_queues: ClassVar[bool] = True
    shows_running: ClassVar[bool] = True
    """True if the library's tables distinguish a running job from a finished one."""
    kinds: ClassVar[tuple[str, str]] = ("app.send", "app.other")
    """Two job kinds that are valid in this library."""
    volatile: ClassVar[frozenset[str]] = frozenset({"id"})
    """The columns in which two finished jobs with equal content differ: ids, times, the worker's name."""

    @pytest.fixture
    def url(self) -> str:
        """The URL of a database that only this test uses, with the relay's schema."""
        raise NotImplementedError

    @abstractmethod
    def create(self, url: str) -> None:
        """Create the library's tables, as its own migrations do."""

    @abstractmethod
    def add(
        self, conn: Conn, count: int = 1, *, kind: str | None = None, queue: str | None = None, attempts: int = 0,
        due_in: float | None = None
    ) -> list[str]:  # fmt: skip
        """Add `count` jobs as the library does, and return their ids in the order in which it would run them.

        Args:
            kind, queue: None: the first of `kinds`, and the default queue.
            attempts: the number of failed attempts that each job already has.
            due_in: seconds until the jobs are due; None: now.
        """

    @abstractmethod
    def poison(self, conn: Conn) -> str | None:
        """Add a job whose body cannot be parsed, and return its id; None if the table accepts no such job."""

    @abstractmethod
    def claim(self, conn: Conn) -> str | None:
        """Claim the next job as a native worker does, and return its id, or None. `conn` is in autocommit mode."""

    @abstractmethod
    def complete(self, conn: Conn, native_id: str) -> None:
        """Finish a job that `claim` returned, as a native worker does after a success."""

    @abstractmethod
    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        """Return the job's rows in the library's tables, whatever its state."""

    # Fixtures and helpers for the suite's tests.

    @pytest.fixture
    def conn(self, url: str) -> Iterator[Conn]:
        """An autocommit connection to the test's database, after the library's tables and a sink were created."""
        self.create(url)
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(statement("adopt/testing/add_sink"), {"sink": SINK})
            yield conn

    def adoption(self, **keys: Any) -> AdoptionSettings:
        options = self.library.Options.model_validate(self.options)
        settings: dict[str, Any] = {"library": self.library.name, "sink": SINK, "schema": self.schema, **keys}
        adapter = self.library.at(settings["schema"], self.table, None, options)
        return AdoptionSettings(**settings, name="jobs", options=options, at=adapter)

    @contextmanager
    def mover(self, url: str, share: int = 100, **keys: Any) -> Iterator[SteppedMover]:
        """Yield a mover that takes `share` percent of the jobs, with `keys` as its `[adopt.NAME]` configuration.

        The mover is not throttled, unless `keys` include `shared_rate`.
        """
        with closing(Database(url, brief=True)) as database:
            yield SteppedMover(self.adoption(**{"shared_rate": 0, **keys}), database, wait=lambda _: True, share=share)

    def move_all(self, mover: SteppedMover) -> None:
        """Run the mover until no job is left or no more messages may wait, and assert that it reports no problem."""
        while mover.round() == 0.0 or mover.undone or mover.has_delayed_jobs:
            pass
        assert mover.trouble is None

    def moved(self, conn: Conn) -> list[Moved]:
        return [Moved(*row) for row in conn.execute(statement("adopt/testing/messages"))]

    def ids(self, conn: Conn) -> list[str]:
        return [message.native_id for message in self.moved(conn)]
