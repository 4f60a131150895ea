"""An adopted job's priority, relative to its library's default."""

from importlib.metadata import entry_points

import pytest

from relay.adopt.jobs import Job

TABLE = {"done": "delete", "kind": "kind", "priority": "rank"}


def levels(name, numbers, **options):
    (entry,) = (one for one in entry_points(name=name) if one.value.startswith("relay.adopt."))
    cls = entry.load()
    library = cls.at(None, "jobs" if name in ("table", "pgmq") else None, "sidekiq", cls.Options(**options))
    return [library.priority_of(Job("1", None, "k", b"{}", None, None, 0, None, number, {})) for number in numbers]


@pytest.mark.parametrize(
    ("name", "earlier", "default", "later", "options"),
    [
        ("delayed_job", -1, 0, 10, {}),
        ("solid_queue", -1, 0, 10, {}),
        ("graphile_worker", -1, 0, 1, {}),
        ("good_job", -10, 0, 10, {}),
        ("good_job", 10, 0, -10, {"smaller_number_is_higher_priority": False}),
        ("que", 0, 100, 101, {}),
        ("pgboss", 1, 0, -1, {}),
        ("django_tasks_db", 1, 0, -1, {}),
        ("pgqueuer", 1, 0, -1, {}),
        ("procrastinate", 1, 0, -1, {}),
        ("table", -1, 0, 1, {**TABLE, "order": ["rank", "id"]}),
        ("table", 1, 0, -1, {**TABLE, "order": ["-rank", "id"]}),
    ],
)
def test_direction_and_default(name, earlier, default, later, options):
    assert levels(name, [earlier, default, later, None], **options) == ["high", None, "low", None]


@pytest.mark.parametrize(("name", "default"), [("oban", 0), ("river", 1), ("bullmq", 0)])
def test_libraries_whose_default_runs_first(name, default):
    assert levels(name, [default, default + 1]) == [None, "low"]


def test_a_column_that_orders_nothing_gives_no_priority():
    assert levels("table", [-1, 1], **TABLE) == [None, None]
