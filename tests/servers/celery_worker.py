"""A real Celery worker on Redis. Its tasks note in the list `ran` what they were given."""

from __future__ import annotations

import json
import sys
from contextlib import AbstractContextManager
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

app.worker_main(["worker", "--pool=solo", "--queues=celery,default,mail", "--without-mingle", "--without-gossip"])
"""


def celery_worker(url: str, prefix: str = "") -> AbstractContextManager[Server]:
    """It has the task `app.send`, and serves the queues `celery`, `default` and `mail`."""
    return run_server([sys.executable, "-c", WORKER, url, prefix], ready=lambda: True, name="celery")


def ran(client: redis.Redis) -> list[dict[str, Any]]:
    """What its tasks noted."""
    notes: Any = client.lrange("ran", 0, -1)
    return [json.loads(note) for note in notes]
