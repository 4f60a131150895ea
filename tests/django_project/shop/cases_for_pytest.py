"""The project's tests for pytest-django."""

import pytest

from shop import tasks

pytest_plugins = ["relay.testing"]


@pytest.fixture
def outbox_connection(db):
    return "default"


@pytest.mark.parametrize("marks", [pytest.param(n, marks=pytest.mark.django_db(transaction=n > 1)) for n in range(4)])
def test_outbox_is_empty_and_has_routes(outbox, marks):
    tasks.fail.enqueue()
    assert [len(outbox.published(sink=sink)) for sink in (None, "tasks")] == [1, 1]


def test_running_jobs_keeps_the_tests_transaction(outbox, settings):
    tasks.wait.enqueue("me")
    assert len(outbox.run_jobs(settings.BASE_DIR / "relay.toml")) == 1
    assert outbox.published() == []
