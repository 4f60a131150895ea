"""Jobs that raise odd exceptions, share things with later jobs, or change their process."""

import os
import socket
import sys
import threading
import time
from dataclasses import dataclass

import requests

from relay.jobs import job
from tests.harness.hosted_jobs import say
from tests.harness.local_handlers import folder

SESSION = requests.Session()
SESSION.mount("http://", requests.adapters.HTTPAdapter(pool_maxsize=1, pool_block=True))


@dataclass(frozen=True)
class Frozen(Exception):
    code: int = 0


class Secretive(Exception):
    def __getattribute__(self, name):
        raise SystemExit


ERRORS = {"Frozen": Frozen, "Secretive": Secretive}


@job(reject_on=ERRORS.values())
def raises(name):
    raise ERRORS[name]


@job(reject_on=ERRORS.values())
async def raises_later(name):
    raise ERRORS[name]


@job(timeout="1s")
def downloads(url, stream):
    response = SESSION.get(url, stream=stream, timeout=30)
    for _ in response.iter_content(1024):
        pass


@job
def downloads_little(url):
    say(SESSION.get(url, timeout=30).text[:5])


def _trace(*event):
    return None


def start_tracing():
    """As debuggers and coverage.py do."""
    threading.settrace(_trace)


@job
def is_traced():
    say(str(sys.gettrace() is _trace))


@job
def blocks(seconds):
    try:
        say("begun")
        while True:
            time.sleep(seconds)
    finally:
        say("cleaned up")


@job
def changes_its_process():
    (folder() / "elsewhere").mkdir()
    os.chdir(folder() / "elsewhere")
    del os.environ["RELAY_DATABASE"]
    socket.setdefaulttimeout(0.001)


@job
def prints_and_crashes():
    print("the last words")
    os._exit(1)


def loads_a_large_model():
    time.sleep(62)
