"""Validates the settings of a custom table against the database, and explains each problem."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.catalog import Check, Definition
from relay.adopt.libraries.custom_table.fragments import COMMA, ID_TYPES, LOCAL, ZONED, Fragments, literal, raw
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression, Source, TableOptions
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.library import identifier
from relay.basics.statements import statement

BODIES: Final = ("json", "jsonb", "text", "character varying", "bytea")
JSON_TYPES: Final = ("json", "jsonb")
NUMBERS: Final = ("bigint", "integer", "smallint")
TIMES: Final = (ZONED, LOCAL)
TYPES: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(("priority", "attempts", "max_attempts"), NUMBERS),
    **dict.fromkeys(("run_at", "locked_until", "created_at"), TIMES),
    **dict.fromkeys(("where", "waiting", "running", "failed"), ("boolean",)),
    "body": BODIES,
    "headers": BODIES[:-1],
    "id": tuple(ID_TYPES),
}
"""The allowed SQL types of each setting's column or expression. Settings that are not listed accept any type."""
REFUSALS: Final = (psycopg.ProgrammingError, psycopg.DataError, psycopg.IntegrityError, psycopg.NotSupportedError)
"""The errors by which PostgreSQL refuses an expression."""


def wrong_types(options: TableOptions, table: str, types: Mapping[Source, str]) -> list[str]:
    """Return a text for each missing column, and for each column or expression of a wrong type.

    Args:
        types: the SQL types of the table's columns, and of the expressions that have been checked.
    """
    sources = list(options.sources())
    missing_columns = [source for _, source in sources if isinstance(source, str) and source not in types]
    problems = [f"expected a column {name} in {table}, got none" for name in missing_columns]
    for key, source in sources:
        is_set_to_now = key == "done" and options.changes.get(str(source)) == NOW
        allowed_types = TIMES if is_set_to_now else TYPES.get(key, ())
        actual_type = types.get(source)
        name = f"{table}.{source}" if isinstance(source, str) else f"the SQL of {key}"
        if actual_type is not None and allowed_types and actual_type not in allowed_types:
            problems.append(
                f"expected {name} of type {' or '.join(allowed_types)}, got "
                f"{actual_type}{_remedy(key, source, actual_type)}"
            )
        if actual_type == LOCAL and allowed_types == TIMES and options.time_zone is None:
            problems.append(missing_zone(f"{name} has none"))
    return list(dict.fromkeys(problems))


def missing_zone(reason: str) -> str:
    return (
        f"expected the key time_zone, as {reason}, got nothing: add the zone in which your workers connect, as in "
        'time_zone = "UTC"'
    )


def _remedy(key: str, source: Source, actual_type: str) -> str:
    if not isinstance(source, str) or key in ("id", "done"):
        return ""
    if TYPES.get(key) == TIMES and actual_type in (*NUMBERS, "numeric", "double precision"):
        return f': for seconds since 1970, set {key} = {{ sql = "to_timestamp({source})" }}'
    return f': convert it with {key} = {{ sql = "..." }}'


def expression_type(conn: psycopg.Connection[Any], table: tuple[str, str], expression: Expression) -> str:
    """Return the type of an expression without evaluating it. Raises `psycopg.Error` if it is invalid."""
    query = _sql("type", jobs=identifier(*table), value=raw(expression))
    with conn.transaction():
        (column,) = conn.execute(query, {}, prepare=False).description or []
    ((name,),) = conn.execute(_sql("type_name"), {"oid": column.type_code})
    return str(name)


@dataclass(frozen=True)
class Checks:
    """The checks that need a connection. Each runs in a savepoint, so the caller's transaction survives a refusal."""

    conn: psycopg.Connection[Any]
    table: tuple[str, str]
    sql: Fragments

    def expression_types(self) -> tuple[dict[Source, str], list[str]]:
        """Return the type of each expression, and a text for each one that PostgreSQL refuses."""
        types: dict[Source, str] = {}
        problems = []
        for key, source in self.sql.options.sources():
            if isinstance(source, Expression):
                try:
                    types[source] = expression_type(self.conn, self.table, source)
                except psycopg.errors.InsufficientPrivilege:
                    raise
                except REFUSALS as error:
                    problems.append(refusal_text(key, error))
        return types, problems

    def wrong_constants(self) -> Iterator[str]:
        """Yield a text for each state and new value that does not fit the table."""
        options = self.sql.options
        names = self.sql.names()
        probes = [(key, _sql("valid", jobs=self._jobs, value=names[key])) for key in ("waiting", "running", "failed")]
        for column, value in options.changes.items():
            if not isinstance(value, Expression):
                # An UPDATE can assign a number or a boolean to a text column, so test the value as an untyped literal.
                new_value = literal(str(value)) if isinstance(value, int) else self.sql.new_value(column)
                test = _sql("assignable", column=raw(column), value=new_value)
                probes.append(("done", _sql("valid", jobs=self._jobs, value=test)))
        for key, query in probes:
            try:
                self._execute(query)
            except psycopg.errors.InsufficientPrivilege:
                raise
            except REFUSALS as error:
                yield refusal_text(key, error)
                return

    def hazards(self, definition: Definition) -> Iterator[str]:
        """Yield a text for each reason why jobs would stall, repeat or seem absent later. This reads some jobs."""
        options = self.sql.options
        table = ".".join(self.table)
        names = self.sql.names()
        if not definition.is_unique(self.sql.id_columns()) or isinstance(options.id, Expression):
            values = COMMA.join(map(raw, options.id_parts)) if self.sql.failing is None else names["id"]
            if duplicate := self._run("shared_id", **names, id_values=values).fetchone():
                keys = definition.unique_keys()
                hint = ""
                if keys:
                    toml_array = str(keys[0]).replace("'", '"')
                    hint = f", such as id = {toml_array}"
                yield f"id: expected columns that tell all rows of {table} apart{hint}, got the id {duplicate[0]} twice"
        if options.message_id:
            duplicate = self._run("shared_message_id", **names).fetchone()
            if duplicate:
                yield (
                    f"message_id: expected a unique value for each job, got that of job {duplicate[0]} twice; "
                    "brokers and consumers would drop one of them as a duplicate"
                )
        if definition.rules:
            yield f"expected no rules on {table}, got {definition.rules[0]}: a rollback cannot write through a rule"
        params = {"schema": self.table[0], "table": self.table[1], "deletes": not options.changes}
        for name, publication in self.conn.execute(_sql("lacks_identity"), params):
            yield (
                f"expected a replica identity for {name}, got none: while it is in the publication {publication}, "
                "PostgreSQL refuses to change its rows. Give the table a primary key, or set its REPLICA IDENTITY"
            )
        yield from self._impossible_states(definition)
        yield from self._refused_changes(definition)

    def _impossible_states(self, definition: Definition) -> Iterator[str]:
        state = self.sql.options.state
        waiting = self.sql.options.waiting
        if not (isinstance(state, str) and isinstance(waiting, tuple)):
            return
        for check in filter(_is_plain, definition.checks):
            if check.columns != [state]:
                continue
            refuses_all = all(
                self._evaluates_to("always_false", definition, {state: literal(str(value))}, _constraint_sql(check.sql))
                for value in waiting
            )
            if refuses_all:
                yield f"waiting: expected a state that the constraint {check.name} allows, got none"

    def _refused_changes(self, definition: Definition) -> Iterator[str]:
        changes = self.sql.options.changes
        for name, value in changes.items():
            if definition.columns[name].is_generated or (value == NULL and definition.columns[name].not_null):
                yield f"done: expected a value that the column {name} can be set to, got one that it refuses"
        # An expression's type may differ from its column's, so only the real UPDATE can test the assignment.
        new_values = self._constant_changes()
        computed_columns = changes.keys() - new_values.keys()
        for check in filter(_is_plain, definition.checks):
            is_affected = not changes.keys().isdisjoint(check.columns)
            is_testable = is_affected and computed_columns.isdisjoint(check.columns)
            if is_testable and self._evaluates_to("always_false", definition, new_values, _constraint_sql(check.sql)):
                yield f"done: expected values that the constraint {check.name} allows, got ones that it refuses"
        sets_only_constants = bool(changes) and not computed_columns
        if sets_only_constants and self._evaluates_to("always_true", definition, new_values, self.sql.waiting()):
            yield "done: expected values after which a job no longer waits, got ones after which it still does"

    def _constant_changes(self) -> dict[str, Composable]:
        return {
            name: literal(str(value)) if isinstance(value, int) else self.sql.new_value(name)
            for name, value in self.sql.options.changes.items()
            if not isinstance(value, Expression)
        }

    def _evaluates_to(
        self, result: str, definition: Definition, new_values: Mapping[str, Composable], test: Composable
    ) -> bool:
        """Return whether `test` is `always_true` or `always_false` for sampled jobs with `new_values`."""
        columns = (
            _sql(
                "new_column",
                value=_sql("typed", column=raw(name), value=new_values[name]) if name in new_values else raw(name),
                column=identifier(name),
            )
            for name in definition.columns
        )
        tested_columns = names_in(test.as_string(self.conn)) & definition.columns.keys()
        # If `test` reads only the changed columns, it can be evaluated even when no job is waiting.
        needs_no_row = tested_columns <= new_values.keys()
        changed_rows = _sql(
            "changed",
            columns=COMMA.join(columns),
            jobs=self._jobs,
            waiting=self.sql.waiting(),
            any_row=literal(needs_no_row),
        )
        try:
            return self._run(result, changed=changed_rows, value=test).fetchone() == (True,)
        except psycopg.DataError:
            return False

    @property
    def _jobs(self) -> Composable:
        return identifier(*self.table)

    def _run(self, name: str, **parts: Composable) -> psycopg.Cursor[Any]:
        return self._execute(_sql(name, jobs=self._jobs, **parts))

    def _execute(self, query: Composed) -> psycopg.Cursor[Any]:
        with self.conn.transaction():
            return self.conn.execute(query, {"time_zone": self.sql.options.time_zone}, prepare=False)


def _is_plain(check: Check) -> bool:
    return check.is_plain


def _constraint_sql(sql: str) -> Composable:
    """Wrap the SQL that PostgreSQL printed for a constraint. Use this only if `Check.is_plain` is true."""
    return raw(Expression(sql=sql))


def refusal_text(key: str, error: psycopg.Error) -> str:
    return f"{key}: expected what fits the table, got: {error.diag.message_primary or error}{schema_hint(error)}"


def schema_hint(error: psycopg.Error) -> str:
    """Return the advice for an unknown name, as the end of a sentence; an empty text for any other error."""
    is_unknown = error.sqlstate in ("42883", "42P01", "42704")
    return "; a function, a type or a table of your own needs its schema, such as public" if is_unknown else ""


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/custom_table/checks/{name}")).format(**parts)
