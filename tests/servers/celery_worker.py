"""Real Celery workers. Their tasks note what they were given: on Redis in the list `ran`, on RabbitMQ in a file."""

from __future__ import annotations

import json
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import redis

from tests.servers.base import Server, run_server

WORKER = """
import json, sys, celery, redis
url, prefix = sys.argv[1:]
app = celery.Celery(broker=url, broker_transport_options={"global_keyprefix": prefix})

@app.task(name="app.send", bind=True)
def send(self, *args, fail_first=False, **kwargs):
    request = self.request
    if fail_first and not request.retries:
        raise self.retry(countdown=0)
    note = {"id": request.id, "given": repr((args, kwargs)), "retries": request.retries,
            "queue": request.delivery_info["routing_key"], "trace": request.get("trace")}
    redis.Redis.from_url(url).rpush("ran", json.dumps(note))
    return "result"

@app.task(name="doomed", bind=True, max_retries=4)
def doomed(self):
    redis.Redis.from_url(url).rpush("ran", json.dumps({"limit": self.request.get("native_max_attempts")}))
    try:
        raise self.retry(countdown=0)
    except celery.exceptions.MaxRetriesExceededError:
        redis.Redis.from_url(url).set("given up", 1)

app.worker_main(["worker", "--pool=solo", "--queues=celery,default,mail", "--without-mingle", "--without-gossip"])
"""

RABBITMQ_WORKER = """
import json, sys, celery
url, queue, file = sys.argv[1:]
app = celery.Celery(broker=url, worker_enable_remote_control=False)

@app.task(name="app.send", bind=True)
def send(self, *args, fail_first=False, **kwargs):
    request = self.request
    if fail_first and not request.retries:
        raise self.retry(countdown=0)
    note = {"id": request.id, "given": repr((args, kwargs)), "retries": request.retries,
            "timelimit": request.timelimit, "trace": request.get("trace")}
    with open(file, "a") as notes:
        print(json.dumps(note), file=notes)

app.worker_main(["worker", "--pool=solo", f"--queues={queue}", "--without-mingle", "--without-gossip"])
"""


def celery_worker_on_rabbitmq(url: str, queue: str, notes: Path) -> AbstractContextManager[Server]:
    """It declares and serves `queue`. Its task `app.send` appends a line of JSON to `notes`."""
    return run_server([sys.executable, "-c", RABBITMQ_WORKER, url, queue, notes], ready=lambda: True, name="celery")


def celery_worker(url: str, prefix: str = "") -> AbstractContextManager[Server]:
    """It has the tasks `app.send` and `doomed`, and serves the queues `celery`, `default` and `mail`."""
    return run_server([sys.executable, "-c", WORKER, url, prefix], ready=lambda: True, name="celery")


def ran(client: redis.Redis) -> list[dict[str, Any]]:
    """What its tasks noted."""
    notes: Any = client.lrange("ran", 0, -1)
    return [json.loads(note) for note in notes]
