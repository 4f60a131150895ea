"""A table of one's own: what the configuration must say, and what the catalog must have."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from relay.adopt.libraries.custom_table.options import TableOptions
from relay.adopt.libraries.table import Table
from relay.adopt.library import Place
from tests.harness.facts import Facts
from tests.unit.configured import MEMORY, problems

TYPES = {
    "id": "uuid",
    "kind": "text",
    "payload": "jsonb",
    "at": "timestamp without time zone",
    "status": "public.state",
    "done_at": "timestamp(3) without time zone",
}


def table(**options: Any) -> Table:
    return Table(Place(table="jobs"), TableOptions(**{"kind": "kind", "done": "delete", **options}))


def check(types: dict[str, str], **options: Any) -> list[str]:
    return table(**options).check({("public", "jobs"): types})


@pytest.mark.parametrize(
    ("headers", "missing"),
    [
        ("json_build_object('queue', queue, 'retry', 3, 'class', kind)", ["queue", "retry", "active_job"]),
        ("json_build_object('sidekiq', json_build_object('queue', queue))", ["retry", "active_job"]),
    ],
)
def test_only_the_header_sidekiq_states_a_bridges_job_options(tmp_path: Path, headers: str, missing: list[str]) -> None:
    sink = '[sinks.jobs]\ntype = "sidekiq"\nurl = "redis://127.0.0.1"\n'
    keys = 'library = "table"\ntable = "jobs"\nsink = "jobs"\nkind = "kind"\ndone = "delete"\nnative_workers = "none"\n'
    text = f'{MEMORY}{sink}[adopt.jobs]\n{keys}headers = {{ sql = "{headers}" }}\n'
    assert problems(tmp_path, text) == [Facts(f"add to [sinks.jobs]: {option} = ") for option in missing]


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ('kind = "kind"', "adopt.jobs.table: ... got nothing"),
        (
            'table = "jobs"',
            "adopt.jobs.kind: ... kind_is ... got nothing",
        ),
        (
            'table = "jobs"\nkind = "kind"\nstate = "status"',
            "adopt.jobs.waiting: ... state ... waiting ... got nothing",
        ),
        ('table = "jobs"\nkind = "kind"\nbody = { sqll = "a" }', 'adopt.jobs.body: ... column ... { sql = "..." }'),
        ('table = "jobs"\nkind = "kind"\nid = []', "adopt.jobs.id: ... at least one column"),
        ('table = "jobs"\nkind = "kind"\nwhere = "a) or (b"', "adopt.jobs.where: ... parentheses"),
        ('table = "jobs"\nkind = { sql = "1; drop table jobs" }', "adopt.jobs.kind: ... semicolon"),
        ('table = "jobs"\nkind = { sql = " " }', "adopt.jobs.kind: ... one SQL expression"),
        (
            'table = "jobs"\nkind = "kind"\nfailed = ["bad"]',
            "adopt.jobs.state: ... column ... got nothing",
        ),
        (
            'table = "jobs"\nkind = "kind"\nempty = ["ended"]\ndone = { result = 1 }',
            'adopt.jobs.done: ... state ... empty ... got {"result": 1}',
        ),
    ],
)
def test_what_does_not_go_together_is_told(tmp_path: Path, lines: str, said: str) -> None:
    done = "" if "done =" in lines else 'done = "delete"'
    text = f'{MEMORY}[adopt.jobs]\nlibrary = "table"\nsink = "orders"\n{lines}\n{done}\n'
    assert problems(tmp_path, text) == [Facts(f"relay.toml: {said}")]


def test_table_that_fits_has_no_problems() -> None:
    given = {"run_at": "at", "time_zone": "UTC", "state": "status", "waiting": ["new"]}
    assert check(TYPES, **given, done={"status": "done", "done_at": "now()"}) == []


def test_time_without_a_zone_must_be_given_one() -> None:
    assert check(TYPES, run_at="at") == [Facts("time_zone ... public.jobs.at")]


def test_columns_that_are_missing_or_of_another_type_are_told() -> None:
    """Each of them, whatever the key that names it."""
    assert check(TYPES, run_at="kind", attempts="tries", body="status", order=["-rank"]) == [
        Facts("column rank ... public.jobs"),
        Facts("column tries ... public.jobs"),
        Facts("public.jobs.kind ... timestamp with time zone ... got text"),
        Facts("public.jobs.status ... jsonb ... bytea ... got public.state"),
    ]


def test_names_and_values_are_quoted() -> None:
    """Percent signs are doubled: they would begin a parameter."""
    odd = table(
        id='i"d', state="%s", waiting=["a'b", 7], done={"%s": "x%", 'i"d': "null()"}, order=["-n;o"], kind="{kind}"
    )
    odd.check({("public", "jobs"): {}})
    update, take = odd.statement("update").as_string(), odd.statement("take").as_string()
    assert """set "%%s" = 'x%%', "i""d" = NULL where t."i""d" operator(pg_catalog.=) any""" in update
    assert """where t."%%s" in ('a''b', 7)""" in take
    assert 'order by t."n;o" desc' in take
    assert 't."{kind}"::text as kind' in take
