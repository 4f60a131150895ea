"""The loader of named statements, and the names that the source asks it for."""

import re

import pytest

from relay.basics.statements import folder, read_statements, statement

SOURCE = "".join(path.read_text() for path in folder().with_name("relay").rglob("*.py"))


@pytest.mark.parametrize(("newline", "encoding"), [("\n", "utf-8"), ("\r\n", "utf-8-sig")])
def test_a_file_is_split_at_its_name_lines(tmp_path, newline, encoding):
    file = tmp_path / "topic.sql"
    text = "-- About all.\n\n-- name: b\n-- Why.\nselect 1\n\n\n--name:a \nselect '-- name: c'"
    file.write_text(text, newline=newline, encoding=encoding)
    assert list(read_statements(file).items()) == [("b", "-- Why.\nselect 1\n"), ("a", "select '-- name: c'\n")]


def test_a_name_that_occurs_twice_is_refused(tmp_path):
    file = tmp_path / "topic.sql"
    file.write_text("-- name: a\nselect 1\n-- name: a\nselect 2\n")
    with pytest.raises(ValueError, match="two statements named a"):
        read_statements(file)


def test_every_statement_that_the_source_names_exists():
    names = set(re.findall(r'\bstatement\("(\w+/[\w/]+)"\)', SOURCE))
    assert len(names) > 200
    assert all(statement(name) for name in names)
