"""Runs the application in `shop/`, in processes of its own."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.harness.django_site import Site, database_settings
from tests.harness.downloads import CELERY_5_6
from tests.harness.installations import ROOT
from tests.servers.base import wait_until
from tests.servers.pythons import python_with

RELAY = Path(sys.executable).with_name("relay")
"""The environment of the tests serves as the relay's own."""


class Shop(Site):
    """With `driver`, it uses SQLAlchemy and that driver. Without, it uses Django."""

    driver = None

    def environment(self):
        settings = {
            "CLASS_FROM": "relay.celery",
            "DATABASES": {"default": database_settings(self.url)},
            "ENGINE_URL": self.url.replace("postgresql:", f"postgresql+{self.driver}:"),
            "OUTBOX_RELAY_COMMAND": str(RELAY),
            **self.settings,
        }
        framework = {"RELAY_DATABASE_URL": self.url} if self.driver else {"DJANGO_SETTINGS_MODULE": "shop.settings"}
        fixed = {
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",
            "C_FORCE_ROOT": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        return {"SHOP": json.dumps(settings), **fixed, **framework, **self.variables}

    def celery(self, **settings):
        self.settings |= {f"CELERY_{name.upper()}": value for name, value in settings.items()}

    def sink(self, **keys):
        lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
        (self.folder / "relay.toml").write_text(f'[sinks.tasks]\n{lines}[[routes]]\nkind = "*"\nsink = "tasks"\n')

    def manage(self, *arguments, code=0):
        return self.run("-m", "django", *arguments, code=code)

    def relay_arguments(self, *words):
        if self.driver:
            return "-c", "import os, sys; os.execv(sys.argv[1], sys.argv[1:])", RELAY, *words
        return "-m", "django", "relay", *words

    def relay(self, *words, code=0):
        return self.run(*self.relay_arguments(*words), code=code)

    def install(self):
        (self.relay if self.driver else self.manage)("migrate")
        self.relay("apply")

    def running_relay(self):
        return self.start(*self.relay_arguments("run"))

    def worker(self, pool="solo"):
        quiet = ["--without-mingle", "--without-gossip", "--without-heartbeat", "--loglevel=info"]
        return self.start("-m", "celery", "-A", "shop.tasks", "worker", f"--pool={pool}", "--concurrency=1", *quiet)

    def call(self, text, code=0):
        setup = "" if self.driver else "import django; django.setup()\n"
        return self.run("-c", f"{setup}from shop.tasks import *\n{text}", code=code)

    def take_notes(self, count, *servers):
        """Wait for so many notes, and return their sorted texts. The next call begins with none."""
        try:
            wait_until(lambda: len(self.notes()) >= count, timeout=90)
        finally:
            print(self.notes(), *(server.tail(60) for server in servers), sep="\n")
        texts = sorted(text for text, _ in self.notes())
        (self.folder / "notes").unlink()
        return texts


@pytest.fixture
def shop(database_url, tmp_path):
    """The application on an empty database."""
    shutil.copytree(Path(__file__).with_name("shop"), tmp_path / "shop")
    return Shop(database_url, tmp_path)


@pytest.fixture
def broker(request, shop):
    """Points the application at the broker that the parameter names, by default Redis. Gives the keys of its sink."""
    name, unique = getattr(request, "param", "redis"), shop.url.rpartition("/")[2]
    if name == "redis":
        keys = {"type": "celery", "url": request.getfixturevalue("redis_url")}
        shop.celery(broker_url=keys["url"])
    elif name == "rabbitmq":
        keys = {"type": "rabbitmq", "envelope": "celery", "url": request.getfixturevalue("rabbitmq").url()}
        shop.celery(broker_url=keys["url"], task_default_queue=unique, worker_enable_remote_control=False)
    else:
        shop.python = python_with(None, *CELERY_5_6)  # A worker on SQS needs pycurl.
        server = request.getfixturevalue("elasticmq")
        keys = {"type": "sqs", "envelope": "celery", **{f"client.{key}": one for key, one in server.client.items()}}
        options = {"region": "elasticmq", "is_secure": False, "queue_name_prefix": f"{unique}.", "wait_time_seconds": 1}
        shop.celery(broker_url=f"sqs://x:x@{server.host}:{server.port}", broker_transport_options=options)
        shop.celery(task_default_queue="shop:main.fifo" if name == "sqs-fifo" else "shop:main")
        shop.variables |= {"AWS_ENDPOINT_URL": server.url, "AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x"}
    shop.sink(**keys)
    return keys
