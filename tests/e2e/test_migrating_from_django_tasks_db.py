"""The page of django-tasks-db, followed as it stands: tasks from its table run in a real Celery worker."""

import pytest

from tests.harness.django_jobs import ENQUEUE, expected_notes, in_order
from tests.harness.django_site import python, site  # noqa: F401
from tests.harness.libraries.django_tasks_db import SETTINGS, TABLE
from tests.harness.library_pages import follow, role
from tests.servers.base import wait_until

__all__ = ["role"]  # fixtures

pytestmark = pytest.mark.long


@pytest.mark.parametrize("python", ["installed", "5.2", "6-with-backport"], indirect=True)
def test_tasks_run_unchanged(site, outbox, role, redis_url, tmp_path):  # noqa: F811
    site.settings = {**SETTINGS, "INSTALLED_APPS": [*SETTINGS["INSTALLED_APPS"], "relay.django"]}
    site.manage("migrate")
    task_id = site.run("-c", ENQUEUE).stdout.strip()
    name = follow("django_tasks_db", outbox, tmp_path, redis_url)
    with (
        site.celery_worker(redis_url, "--concurrency=1", "--queues=celery,mail"),
        outbox.relay(url=outbox.url.replace("postgres@", f"{role}@")),
    ):
        wait_until(lambda: len(site.notes()) == 4, timeout=90)
        outbox.wait_until_empty()
        verified = outbox.run_relay("verify", name)
    assert in_order(site.notes()) == expected_notes(task_id)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    assert outbox.sql(f"select args_kwargs ->> 'args' from {TABLE} where status <> 'SUCCESSFUL'") == [('["later"]',)]
