"""The statements that move a batch. A mover keeps them, because composing one takes longer than running it."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.table import Table
from relay.adopt.library import Library
from relay.adopt.polling.rows import Column, fact_values, save_statement
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings


class BatchSql:
    """Composes each statement of one adoption once, and again after its adapter has changed."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self._adoption = adoption
        self._library: Library = adoption.at
        self._texts: dict[Hashable, SQL] = {}
        self._revision: object = None

    def forget(self) -> None:
        """Compose all statements again. Call this after the library's tables were checked."""
        self._texts.clear()

    def of_library(self, conn: psycopg.Connection[Any], name: str) -> SQL:
        """Return the library's own statement `name`."""
        return self._text(conn, ("library", name), lambda: self._library.statement(name))

    def state(self, conn: psycopg.Connection[Any]) -> SQL:
        notes = _sql("has_head_starts") if isinstance(self._library, Table) else SQL("false")
        return self._text(conn, "state", lambda: _sql("state", has_head_starts=notes))

    def take(self, conn: psycopg.Connection[Any], *, has_floor: bool) -> SQL:
        """Return the statement that locks and reads jobs. For a custom table, it also returns their `RowFacts`."""
        library = self._library

        def compose() -> Composed:
            if not isinstance(library, Table):
                return reading(library.statement("take"))
            written_at = library.statement("written_at") if library.has("created_at") else SQL("null::text")
            facts = library.statement("facts", written_at=written_at, **fact_values(self._adoption, "t"))
            names = library.statement("fact_names")
            above_floor = library.above_floor() if has_floor else SQL("true")
            return reading(library.statement("take", facts=facts, fact_names=names, above_floor=above_floor), names)

        return self._text(conn, ("take", has_floor), compose)

    def locked_keys(self, conn: psycopg.Connection[Any], *, has_floor: bool) -> SQL:
        table: Table = self._adoption.at
        above_floor = table.above_floor() if has_floor else SQL("true")
        return self._text(conn, ("locked", has_floor), lambda: table.statement("locked_keys", above_floor=above_floor))

    def insert(self, conn: psycopg.Connection[Any], saved: Sequence[Column], *, and_finish: bool) -> SQL:
        """Return the statement that inserts messages.

        Args:
            saved: the columns of the native row that each message keeps for a rollback.
            and_finish: the statement also finishes the jobs, which must be those of a custom table.
        """

        def compose() -> Composed:
            result = _finishing(self._adoption.at) if and_finish else _sql("unrouted")
            return _sql("insert", save=save_statement(self._library, saved), result=result)

        return self._text(conn, ("insert", and_finish, *saved), compose)

    def _text(self, conn: psycopg.Connection[Any], key: Hashable, compose: Callable[[], Composable]) -> SQL:
        # The thread that counts skipped jobs shares the adapter, and can change the rows that it leaves out.
        table = self._library
        revision = (table.failing, table.floor_column) if isinstance(table, Table) else None
        if revision != self._revision:
            self._revision = revision
            self.forget()
        if key not in self._texts:
            text: Any = compose().as_string(conn)
            self._texts[key] = SQL(text)
        return self._texts[key]


def reading(jobs: Composable, fact_names: Composable | None = None) -> Composed:
    """Wrap the statement `jobs`, which returns the columns of `TAKEN`, so that it reads a limited number of bytes."""
    ends = SQL(statement("adopt/cutover/head_start/ends"))
    return _sql("take", take=jobs, ends=ends, fact_names=fact_names or SQL(""))


def _finishing(table: Table) -> Composed:
    finish = table.statement(table.finishing()[0], among_ids=table.sql.among_ids(_sql("ids_if_routed")))
    return _sql("and_finish", finish=finish, waits=table.sql.waiting() if table.options.changes else SQL("false"))


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/polling/transfer/{name}")).format(**parts)
