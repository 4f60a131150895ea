"""Jobs that fail in many ways. Each gets a `secret`, which must reach only those who may see payloads."""

import asyncio
import json
import os
import signal
import time
from pathlib import Path

from relay.jobs import ProcessDied, Reject, Retry, current_message, job

FOLDER = "TEST_CONSUMING_FOLDER"
AT_ONCE = {"base": "1ms", "max": "1ms"}


def note(what, **facts):
    with Path(os.environ[FOLDER], "notes.jsonl").open("a") as file:
        file.write(json.dumps({"what": what, **facts}) + "\n")


def look_up(secret):
    return {}[secret]


@job(backoff=AT_ONCE, max_attempts=3)
def plain(secret):
    look_up(secret)


@job(backoff=AT_ONCE, max_attempts=3)
async def grouped(secret):
    async def member():
        look_up(secret)

    async with asyncio.TaskGroup() as group:
        group.create_task(member())


@job(backoff=AT_ONCE)
def waits(secret):
    try:
        look_up(secret)
    except KeyError as error:
        raise Retry("the service is busy", after=3600) from error


@job
def refused(secret):
    try:
        look_up(secret)
    except KeyError as error:
        raise Reject("no such customer") from error


@job(reject_on=LookupError)
def hopeless(secret):
    look_up(secret)


@job(reject_on=ProcessDied)
def crashes(secret):
    os.kill(os.getpid(), signal.SIGKILL)


@job(timeout="0.2s", max_attempts=1)
def hangs(secret):
    while True:
        time.sleep(0.01)


@job(timeout="0.2s", max_attempts=1)
async def hangs_async(secret):
    await asyncio.Event().wait()


@job(timeout="0.2s", max_attempts=1)
def computes(secret):
    sum(range(10**15))  # It keeps the GIL, and heeds no signal.


@job(backoff=AT_ONCE)
def recovers(secret):
    if current_message().attempts == 1:
        look_up(secret)


def on_error(error, message):
    note("on_error", kind=message.kind, error=type(error).__name__)


def on_dead(error, message):
    note("on_dead", kind=message.kind, error=type(error).__name__)


def _note_span():
    from opentelemetry import trace

    span = trace.get_current_span().get_span_context()
    note("span", kind=current_message().kind, trace=f"{span.trace_id:032x}", span=f"{span.span_id:016x}")


@job
def traced(secret):
    _note_span()


@job
async def traced_async(secret):
    _note_span()


def set_up_tracing():
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    provider = TracerProvider(resource=Resource.create({"service.name": "shop"}))
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(os.environ["TEST_TRACES_URL"])))
    trace.set_tracer_provider(provider)
