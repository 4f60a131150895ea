"""The BullMQ sink's configuration keys, and the job options that it and a writer may set."""

from __future__ import annotations

from typing import Annotated, Any, Final, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, field_validator, model_validator

from sinks.redis.url import RedisOptions
from sinks.template import Template

QUEUE_NAMES: Final = 'a queue\'s name without ":" and control characters'


def _whole(value: Any) -> Any:
    """Return `3.0` as `3`: JavaScript knows no difference, and PostgreSQL's `extract` writes the former."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


Count = Annotated[int, Field(ge=0, lt=2**53), BeforeValidator(_whole)]
Amount = Count | Annotated[float, Field(ge=0, lt=2**53)]
Text = Annotated[str, Field(max_length=1000)]
Setting = Text | bool | Annotated[int, Field(gt=-(2**53), lt=2**53)] | Annotated[float, Field(gt=-(2**53), lt=2**53)]


def is_queue_name(name: str) -> bool:
    """Return whether BullMQ takes `name`. With a colon it would name a key of another queue."""
    return ":" not in name and name.isprintable()


class _Strict(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid", frozen=True)


class Backoff(_Strict):
    model_config = ConfigDict(extra="allow")
    __pydantic_extra__: dict[str, Setting]

    type: Annotated[str, Field(min_length=1)]
    """`fixed`, `exponential`, or any name that the worker's `backoffStrategy` knows."""
    delay: Amount = 0
    """Milliseconds."""
    jitter: Annotated[float, Field(ge=0, le=1)] | None = None

    @model_validator(mode="after")
    def _check_extra(self) -> Self:
        # A worker's own strategy may read further settings. With a built-in one, they are typing mistakes.
        if self.model_extra and self.type in {"fixed", "exponential"}:
            raise ValueError("only the keys type, delay and jitter")
        return self


class KeepJobs(_Strict):
    age: Amount | None = None
    """Seconds."""
    count: Count | None = None
    limit: Count | None = None
    """The most jobs that one finished job removes for their age."""


class JobOptions(_Strict):
    """Those of BullMQ's job options, by its names, that neither choose a job's id or time nor touch another job."""

    attempts: Count | None = None
    backoff: Count | Backoff | None = None
    priority: Annotated[int, Field(ge=0, lt=2**21), BeforeValidator(_whole)] | None = None
    lifo: bool | None = None
    removeOnComplete: bool | Count | KeepJobs | None = None
    removeOnFail: bool | Count | KeepJobs | None = None
    keepLogs: Count | None = None
    stackTraceLimit: Count | None = None
    sizeLimit: Count | None = None
    """Bytes of the job's data."""

    def given(self) -> dict[str, Any]:
        """Return the options that are set, as BullMQ's client takes them."""
        return self.model_dump(exclude_none=True)


class BullMqOptions(RedisOptions):
    """Configuration keys of `type = "bullmq"`."""

    queue: Template = Template("{header.queue:default}")
    """The template that gives each job's queue."""
    prefix: Annotated[str, Field(min_length=1)] = "bull"
    """The prefix of every key, as BullMQ's option `prefix`."""
    job_options: JobOptions = JobOptions()
    """The options of every job, as BullMQ's `defaultJobOptions`. A message's header `bullmq` overrides them."""

    @field_validator("queue")
    @classmethod
    def _check_queue(cls, queue: Template) -> Template:
        if not is_queue_name(queue.example()):
            raise ValueError(QUEUE_NAMES)
        return queue
