"""The tasks of a Django project have the same class as with plain Celery."""

import pytest

from tests.harness.downloads import CELERY_5_6
from tests.harness.installations import ROOT
from tests.servers.packages import run_quietly
from tests.servers.pythons import python_with

PROGRAM = """
import celery, relay.celery

class Own(celery.Task):
    def delay_on_commit(self):
        return "own"

for Celery in celery.Celery, relay.celery.Celery:
    class Subclass(Celery):
        task_cls = Own

    assert Celery().Task.__base__.__name__ == "DjangoTask"
    assert Celery(task_cls=Own).Task().delay_on_commit() == "own"
assert Subclass().Task.__base__ is Own
"""


@pytest.mark.one_case
@pytest.mark.parametrize("version", ["5.6", "5.4", "5.5", "5.7"])
def test_tasks_keep_delay_on_commit(tmp_path, version):
    python = python_with(None, *(CELERY_5_6 if version == "5.6" else (f"celery=={version}.*", "django")))
    (tmp_path / "settings.py").touch()
    run_quietly(python, "-c", PROGRAM, PYTHONPATH=f"{ROOT}:{tmp_path}", DJANGO_SETTINGS_MODULE="settings")
