"""The BullMQ sink's configuration keys, and the job options that it and a writer may set.

The rules are those of `Job.validateOptions` and `QueueBase` in BullMQ 6.9.
"""

from typing import Annotated, Any, Final, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, field_validator, model_validator

from sinks.redis.url import RedisOptions
from sinks.shared.names import NamingOptions
from sinks.template import Template

EXPECTED_QUEUE: Final = 'a queue\'s name without ":" and control characters'


def _whole_float_to_int(value: Any) -> Any:
    """Convert `3.0` to `3`. JavaScript treats them as the same, and PostgreSQL's `extract` produces `3.0`."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


Count = Annotated[int, Field(ge=0, lt=2**53), BeforeValidator(_whole_float_to_int)]
Amount = Count | Annotated[float, Field(ge=0, lt=2**53)]
Text = Annotated[str, Field(max_length=1000)]
Setting = Text | bool | Annotated[int, Field(gt=-(2**53), lt=2**53)] | Annotated[float, Field(gt=-(2**53), lt=2**53)]


def is_queue_name(name: str) -> bool:
    """Return whether BullMQ accepts `name`. A name with a colon could collide with another queue's keys."""
    return ":" not in name and name.isprintable()


class _Strict(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid", frozen=True)


class Backoff(_Strict):
    """BullMQ's delay before it retries a job. A custom strategy may have additional settings."""

    model_config = ConfigDict(extra="allow")
    __pydantic_extra__: dict[str, Setting]

    type: Annotated[str, Field(min_length=1)]
    """`fixed`, `exponential`, or any name that the worker's `backoffStrategy` knows."""
    delay: Amount = 0
    """The delay in milliseconds."""
    jitter: Annotated[float, Field(ge=0, le=1)] | None = None
    """The fraction of the delay that is random."""

    @model_validator(mode="after")
    def _check_extra(self) -> Self:
        # A custom strategy may read extra settings. With a built-in strategy, extra settings are typos.
        if self.model_extra and self.type in {"fixed", "exponential"}:
            raise ValueError("only the keys type, delay and jitter")
        return self


class KeepJobs(_Strict):
    """The finished jobs that BullMQ keeps."""

    age: Amount | None = None
    """The age in seconds up to which jobs are kept."""
    count: Count | None = None
    """The maximum number of jobs that are kept."""
    limit: Count | None = None
    """The maximum number of jobs older than `age` that are removed each time a job finishes."""


class JobOptions(_Strict):
    """BullMQ's job options, under their BullMQ names, except those that set an id or time, or affect other jobs."""

    attempts: Count | None = None
    """The maximum number of times that BullMQ's workers try a job."""
    backoff: Count | Backoff | None = None
    """The delay between those attempts. A number is a fixed delay in milliseconds."""
    priority: Annotated[int, Field(ge=0, lt=2**21), BeforeValidator(_whole_float_to_int)] | None = None
    """The job's priority in BullMQ. A lower number runs first."""
    lifo: bool | None = None
    """If true, a job goes to the front of its queue."""
    removeOnComplete: bool | Count | KeepJobs | None = None
    """Whether a completed job is removed, or how many are kept.

    BullMQ recognizes a repeated send only while it has the job, so avoid `true` and small numbers.
    """
    removeOnFail: bool | Count | KeepJobs | None = None
    """The same as `removeOnComplete`, for a job that has failed permanently."""
    keepLogs: Count | None = None
    """The maximum number of log entries that a job keeps."""
    stackTraceLimit: Count | None = None
    """The maximum number of stack traces that a job keeps."""
    sizeLimit: Count | None = None
    """The maximum size of a job's data, in bytes."""

    def explicit_options(self) -> dict[str, Any]:
        """Return the options that are set, as BullMQ's client takes them."""
        return self.model_dump(exclude_none=True)


class BullMqOptions(NamingOptions, RedisOptions):
    """The settings of a BullMQ sink. See docs/sinks/bullmq.md."""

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
            raise ValueError(EXPECTED_QUEUE)
        return queue
