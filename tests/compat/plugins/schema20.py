"""A sink plug-in and a library plug-in as the release of schema 20 had them written."""

from pathlib import Path
from typing import ClassVar

from file_sink import FileSink

from relay.adopt.jobs import Content
from relay.adopt.library import Library


class Sink(FileSink):
    hand_over_s = FileSink.schedule_ahead_s

    def fingerprint(self):
        return f"file {self.config.options.folder}"

    def ask(self):
        return True


class Todo(Library):
    """create table todo (id bigserial primary key, task text not null, run_at timestamptz not null default now())"""

    name = "todo"
    title = "Todo 1"
    tables: ClassVar = {"jobs": "todo"}
    columns: ClassVar = {"jobs": {"id": "bigint", "task": "text"}}
    statements = Path(__file__).with_name("todo_sql")
    run_at = "run_at"

    def translate(self, job):
        return Content(job.kind, f'["{job.body.decode()}"]')
