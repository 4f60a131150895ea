"""Loads SQL statements from `sql/`: one file for each topic, with a line `-- name: NAME` before each statement."""

import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, LiteralString, cast

_NAME_LINE = re.compile(r"^-- *name: *(\w+)[ \t]*$", re.MULTILINE)
_INCLUDE = re.compile(r"\{(\w+(?:/\w+)+)\}")


def shipped_folder(name: str) -> Path:
    """The folder `name`, such as "docs": inside the installed package, or beside it in a checkout."""
    package = Path(__file__).resolve().parents[1]
    return package / name if (package / name).is_dir() else package.parent / name


@cache
def folder() -> Path:
    """The folder with the SQL."""
    return shipped_folder("sql")


def read_sql(file: Path) -> LiteralString:
    """Return the text of a SQL file, typed as `LiteralString`. Pass only files that are part of the program."""
    text: Any = file.read_text(encoding="utf-8-sig")
    return cast(LiteralString, text)


@cache
def read_statements(file: Path) -> Mapping[str, LiteralString]:
    """The statements of a file by name, in its order. Text before the first name is the file's description.

    Raises:
        ValueError: a name occurs twice.
    """
    _, *parts = _NAME_LINE.split(read_sql(file))
    statements: dict[str, LiteralString] = {}
    for name, text in zip(parts[::2], parts[1::2], strict=True):
        if name in statements:
            raise ValueError(f"{file} has two statements named {name}")
        statements[name] = text.strip("\n") + "\n"
    return statements


@cache
def statement(name: str) -> LiteralString:
    """The text of a statement, with its comments: "claims/settle/end_claim" is `end_claim` in `sql/claims/settle.sql`.
    In that text, `{topic/name}` stands for another statement.

    Raises:
        KeyError: the topic has no such statement.
    """
    topic, _, short_name = name.rpartition("/")
    text: Any = _INCLUDE.sub(lambda match: statement(match[1]), read_statements(folder() / f"{topic}.sql")[short_name])
    return cast(LiteralString, text)


def statement_names(topic: str) -> list[str]:
    """The names of all statements in `sql/TOPIC.sql`, as `statement` takes them."""
    return [f"{topic}/{name}" for name in read_statements(folder() / f"{topic}.sql")]
