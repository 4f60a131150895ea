"""The load of `meltdown.py`: a steady producer, and the two consumers."""

import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NamedTuple
from urllib.request import urlopen

import psycopg
from prometheus_client.parser import text_string_to_metric_families

from benchmarks import textbook
from benchmarks.stage import PAYLOAD_BYTES
from tests.harness.command import Command
from tests.servers.base import LOCALHOST, free_port, wait_until

RATE, BATCH, KEYS = 6000, 120, 100_000
DELAYED = "case when mod(n, 10) = 5 then now() + interval '0.5 s' end"
WRITE = f"""
insert into relay.outbox (kind, key, payload, run_at)
select 'SendReceipt', floor(random() * {KEYS})::text, json_build_array(n, repeat('x', %s)), {DELAYED}
  from generate_series(1, %s) n
"""
FAILING = """
from sinks import base, memory
memory.intercept("events", lambda m: base.Retry("once") if m.attempts == 1 and m.message_id.int % 10 == 0 else None)
"""
"""The relay's `sitecustomize`, by which a tenth of the messages fail once."""
TEXTBOOK_WRITE = f"""
insert into textbook (kind, payload, run_at)
select 'SendReceipt', jsonb_build_array(n, repeat('x', %s)), coalesce({DELAYED}, now()) from generate_series(1, %s) n
"""
TEXTBOOK_SETTLE = """
with settled as (
  update textbook
     set status = case when attempts = 1 and id %% 10 = 0 then 'pending' else 'done' end,
         run_at = now() + random() * interval '1 s', finished_at = now()
   where id = any(%s)
  returning status
)
select count(*) from settled where status = 'done'
"""
METRICS = ("relay_claim_seconds", "relay_delivery_latency_seconds")


class Work(NamedTuple):
    """What a consumer has done so far. Claims that found nothing are not counted."""

    delivered: int
    claims: int
    claim_seconds: float


@contextmanager
def in_background(step: Callable[[], float]) -> Iterator[None]:
    """Repeat a step, which returns the seconds to wait, during a `with` block. Raises afterwards what it raised."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(step()):
            pass

    with ThreadPoolExecutor(1) as pool:
        loop = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        loop.result()


@contextmanager
def producer(url: str, insert: str) -> Iterator[Callable[[], int]]:
    """Writes `RATE` messages a second; gives how many it has written."""
    written, started = 0, time.monotonic()

    def write() -> float:
        nonlocal written
        written += conn.execute(insert.encode(), [PAYLOAD_BYTES - 15, BATCH]).rowcount
        return started + written / RATE - time.monotonic()

    with psycopg.connect(url, autocommit=True) as conn, in_background(write):
        yield lambda: written


@contextmanager
def textbook_worker(url: str) -> Iterator[Callable[[], Work]]:
    work = Work(0, 0, 0.0)

    def claim_and_settle() -> float:
        nonlocal work
        began = time.perf_counter()
        rows = conn.execute(textbook.CLAIM, [BATCH, "textbook"]).fetchall()
        took = time.perf_counter() - began
        if rows:
            ((done,),) = conn.execute(TEXTBOOK_SETTLE, [[row[0] for row in rows]])
            work = Work(work.delivered + done, work.claims + 1, work.claim_seconds + took)
        return 0.0 if rows else 0.01

    # Not prepared: a plan that was made for the empty table would be unfair to it.
    conn = psycopg.connect(url, autocommit=True, application_name="textbook", prepare_threshold=None)
    with conn, in_background(claim_and_settle):
        yield lambda: work


@contextmanager
def relay_worker(relay: Command) -> Iterator[Callable[[], Work]]:
    """A real `relay run`, read by its metrics."""
    address = f"{LOCALHOST}:{free_port()}"

    def work() -> Work:
        with urlopen(f"http://{address}/metrics", timeout=30) as answer:
            lines = [line for line in answer.read().decode().splitlines() if line.startswith(METRICS)]
        found = {
            one.name: one.value for each in text_string_to_metric_families("\n".join(lines)) for one in each.samples
        }
        claims, seconds = found["relay_claim_seconds_count"], found["relay_claim_seconds_sum"]
        return Work(int(found["relay_delivery_latency_seconds_count"]), int(claims), seconds)

    (relay.folder / "sitecustomize.py").write_text(FAILING, encoding="utf-8")
    with running(relay, "run", "--http", address, PYTHONPATH=str(relay.folder), RELAY_LOG_LEVEL="error"):
        wait_until(work, timeout=60, interval=0.2, what="the relay's metrics")
        yield work


@contextmanager
def running(relay: Command, *args: str, **env: str) -> Iterator[subprocess.Popen[str]]:
    with relay.start(*args, **{"RELAY_LOG_LEVEL": "warning", **env}) as process:
        try:
            yield process
        finally:
            process.kill()
