"""A library plug-in brings its SQL as one file of named statements, or as a folder of single files."""

from pathlib import Path
from typing import ClassVar

import pytest

from relay.adopt.inventory.report import read_inventory
from relay.adopt.library import Library, LibraryOptions
from relay.adopt.testing.mover import SteppedMover
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database

FOLDER = Path(__file__).parents[2] / "compat" / "plugins" / "todo_sql"


@pytest.mark.parametrize("form", ["file", "folder", "procedure"])
def test_jobs_are_counted_and_moved(outbox, tmp_path, request, form):
    file = tmp_path / "todo.sql"
    named = [f"-- name: {one.stem}\n-- A comment.\n{one.read_text()}" for one in sorted(FOLDER.iterdir())]
    named.append("-- name: start\n-- Not every statement can be planned.\ncall start_todo(%(ids)s::text[])")
    file.write_text("\n".join(["-- The statements of Todo.", *named]), newline="\r\n")

    class Todo(Library):
        name = "todo"
        title = "Todo 1"
        tables: ClassVar = {"jobs": "todo"}
        statements = FOLDER if form == "folder" else file
        run_at = "run_at"

        def finishing(self):
            return ("start", "finish") if form == "procedure" else ("finish",)

    outbox.configure()
    outbox.sql("create table todo (id bigserial primary key, task text, run_at timestamptz default now())")
    outbox.sql("create procedure start_todo(ids text[]) language sql as 'select 1'")
    outbox.sql("insert into todo (task) values ('[1]'), ('[2]')")
    library = Todo.at(None, None, None, LibraryOptions())
    adoption = AdoptionSettings(library="todo", name="todo", sink="main", options=library.options, at=library)
    database = Database(outbox.url, brief=True)
    request.addfinalizer(database.close)

    assert (library.has("take"), library.has("workers")) == (True, False)
    inventory = read_inventory(database, adoption, None)
    assert (inventory.counts[0].due, inventory.sampled, inventory.problems) == (2, 2, [])
    SteppedMover(adoption, database, wait=lambda _: True).round()
    assert outbox.sql("select kind, payload::text from relay.outbox order by id") == [("todo", "[1]"), ("todo", "[2]")]
    assert outbox.sql("select count(*) from todo") == [(0,)]
