"""Real consumers of a cut-over's jobs, under a supervisor that restarts them."""

from __future__ import annotations

import json
import shutil
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import redis

from tests.servers.base import run_server, wait_until
from tests.servers.debian import chrooted
from tests.servers.sidekiq import SETTINGS, sidekiq_at

RECORDER = Path(__file__).parents[4] / "clients/ruby/lib/outbox_relay/sidekiq/results.rb"


@contextmanager
def in_background(work):
    """Run `work` in a thread. It gets an event that is set at the end of the block."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(work, stop)
        try:
            yield
        finally:
            stop.set()
            future.result()


@contextmanager
def _supervised(argv, url, **env):
    def supervise(stop):
        while not stop.is_set():
            with run_server(argv, ready=lambda: True, name="consumer", env=env, stop_signal=signal.SIGKILL) as server:
                while server.running() and not stop.wait(0.1):
                    pass
                print(server.tail(15))

    with redis.Redis.from_url(url) as client:
        client.delete("started")
        with in_background(supervise):
            wait_until(lambda: client.get("started"), timeout=120, interval=0.1, what="the consumer's start")
            yield


@contextmanager
def consumer(broker, behaviour, url, version="8.1", **options):
    """A consumer that is "healthy", "failing" or "crashing". `consumer_program.py` describes the arguments."""
    if broker != "sidekiq":
        argv = [sys.executable, Path(__file__).with_name("consumer_program.py"), broker, behaviour, url]
        with _supervised([*argv, json.dumps(options)], url, AWS_EC2_METADATA_DISABLED="true"):
            yield
        return
    with sidekiq_at(version, url) as sidekiq:
        folder = sidekiq.root / sidekiq.files.lstrip("/")
        shutil.copy(RECORDER, folder)
        (folder / "settings.yml").write_text(SETTINGS.format("default"))
        argv = ["sidekiq", "-C", f"{sidekiq.files}/settings.yml", "-r", f"{sidekiq.files}/moved_jobs.rb"]
        with _supervised(chrooted(sidekiq.root, *argv), url, REDIS_URL=url, BEHAVIOUR=behaviour, RUBYOPT="-EUTF-8"):
            yield
