"""The sample project of `tests/django_project/`, run in processes of its own: a process can set Django up only once."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.harness.installations import ROOT, Installation
from tests.servers.base import run_server

PROJECT = ROOT / "tests" / "django_project"
WITH_LIBRARY = {
    "INSTALLED_APPS": [
        "relay.django",
        "library",
        *(f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes")),
    ],
    "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
    "SILENCED_SYSTEM_CHECKS": [f"admin.E{number}" for number in (403, 406, 408, 409, 410)],
}
"""The settings for the project's other app, which has a model, an admin and jobs."""
every_django = pytest.mark.parametrize(
    "python", ["installed", pytest.param("5.2", marks=pytest.mark.long)], indirect=True
)


@cache
def _with_django(folder, *versions):
    installation = Installation(folder)
    packages = [*versions, "celery", "pytest-asyncio", "pytest-django", "pytest-xdist"]
    installation.install("--editable", f"{ROOT}[redis]", *packages)
    return installation.bin / "python"


@pytest.fixture
def python(request, tmp_path_factory):
    """The interpreter of the tests, or one with Django 5.2, or with the named version of django-tasks.

    On Django 6, only django-tasks-db 0.12 brings the backport.
    """
    name = getattr(request, "param", "installed")
    if name == "installed":
        return Path(sys.executable)
    if name.startswith("django-tasks"):
        installation = Installation(tmp_path_factory.mktemp("backport"))
        installation.install("--editable", f"{ROOT}[redis]", "django<6", name)
        return installation.bin / "python"
    versions = {
        "5.2": ("django==5.2.*", "django-tasks", "django-tasks-db>=0.13"),
        "6-with-backport": ("django>=6", "django-tasks-db==0.12.*"),
    }
    return _with_django(tmp_path_factory.getbasetemp() / f"django-{name}", *versions[name])


def database_settings(url):
    """An entry of DATABASES."""
    names = {"dbname": "NAME", "user": "USER", "password": "PASSWORD", "host": "HOST", "port": "PORT"}
    given = {names[name]: value for name, value in conninfo_to_dict(url).items() if name in names}
    return {"ENGINE": "django.db.backends.postgresql", **given}


@dataclass
class Site:
    """The project on the database at `url`. Its tasks write their notes into `folder`."""

    url: str
    folder: Path
    python: Path = Path(sys.executable)
    settings: dict[str, Any] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)

    def environment(self):
        settings = {"DATABASES": {"default": database_settings(self.url)}, **self.settings}
        ours = {"SITE": json.dumps(settings), "NOTES": str(self.folder / "notes"), "PYTHONPATH": str(PROJECT)}
        ours["DJANGO_ALLOW_ASYNC_UNSAFE"] = ""  # Other tests have set it in this process.
        return {**ours, "DJANGO_SETTINGS_MODULE": "project.settings", "PYTHONUNBUFFERED": "1", **self.variables}

    def run(self, *arguments, code=0):
        """Run Python with these arguments, to an end with this exit code."""
        env = {**os.environ, **self.environment()}
        done = subprocess.run(
            [self.python, *arguments], cwd=self.folder, env=env, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def manage(self, *arguments, code=0):
        return self.run(PROJECT / "manage.py", *arguments, code=code)

    def start(self, *arguments):
        """Run Python with these arguments for the length of a `with` block."""
        argv, env = [self.python, *arguments], self.environment()
        return run_server(argv, ready=lambda: True, name="django", env=env, cwd=self.folder, stop_signal=signal.SIGKILL)

    def celery_worker(self, broker_url, *options):
        quiet = ["--without-mingle", "--without-gossip", "--without-heartbeat"]
        return self.start("-m", "celery", "-A", "project.worker", "-b", broker_url, "worker", *quiet, *options)

    def configure(self, text):
        """Use a relay.toml with this text instead of the project's."""
        (file := self.folder / "own.toml").write_text(text)
        self.settings["RELAY_CONFIG"] = str(file)

    def notes(self):
        file = self.folder / "notes"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


@pytest.fixture
def site(relay_database_url, tmp_path, python):
    """The project on a database that has the relay's schema."""
    return Site(relay_database_url, tmp_path, python)
