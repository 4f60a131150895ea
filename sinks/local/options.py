"""The configuration keys of a local sink."""

import re
from typing import Annotated, Final, Literal

from pydantic import BeforeValidator, Field, ValidationInfo, field_validator

from sinks import base
from sinks.contract.sources import Consume, Names
from sinks.quantities import Seconds

MODULE: Final = re.compile(r"[^\W\d]\w*(\.[^\W\d]\w*)*")
REFERENCE: Final = re.compile(f"{MODULE.pattern}:{MODULE.pattern}")
MAX_TIMEOUT_S: Final = 30 * 86_400.0
HOOKS: Final = {"on_start": 0, "on_stop": 0, "on_error": 2, "on_dead": 2}
"""The number of arguments of each hook, by its key."""

Modules = Annotated[tuple[str, ...], BeforeValidator(lambda value: [value] if isinstance(value, str) else value)]


class LocalOptions(base.SinkOptions):
    """The settings of a sink that calls Python functions. See docs/jobs/workers.md."""

    jobs: Modules = ()
    """The modules that have functions with `@job`, such as `["shop.jobs"]`."""
    handlers: dict[str, str] = Field(default_factory=dict, validate_default=True)
    """The handler of each kind, as `module:function`. A sink may have both `jobs` and `handlers`. With neither, it
    is a queue for `@job(queue="NAME")`, and inherits both from the other local sinks.

    A kind may be a pattern: `*` matches any characters, `?` one. An exact kind wins, then a job of that kind, then the
    first matching pattern in the order of the file.
    """
    consume: Consume | None = None
    """A broker from which this sink also takes messages, such as `{ sink = "orders", group = "billing" }`."""
    runs_twice: Names = ()
    """Patterns of the kinds whose function is meant to get each message twice."""
    executor: Literal["thread", "process"] = "thread"
    """Where handlers run: in threads of the relay, or in child processes.

    "process" suits CPU-bound handlers, and those that may crash or hang.
    """
    concurrency: Annotated[int, Field(ge=1, le=1000)] = 1
    """The maximum number of messages that one worker runs at once. `batch_messages` defaults to this plus 1,000."""
    jobs_per_process: Annotated[int, Field(ge=1)] | None = None
    """The number of jobs after which a child process is replaced, to free the memory that they have leaked. It needs
    `executor = "process"`."""
    timeout: Seconds = 600.0
    """The time limit of one job, up to 30 days, unless the job has its own. The job is then stopped, and the attempt
    counts as failed."""
    cleanup_timeout: Seconds = 5.0
    """How long a stopped job may take to exit before its processes are killed. `on_stop` has the same limit."""
    log_error_text: bool = False
    """Whether the log of a failed job has the exception's text, which may quote the payload."""
    store_error_text: bool | None = Field(default=None, validate_default=True)
    """Whether the stored traceback of a failed attempt has the exception's text. Only those who may see payloads can
    read it. The default is the value of `log_error_text`."""
    log_jobs: bool = False
    """Whether the end of each job is logged, with its kind, id, attempt, outcome and duration."""
    on_start: str | None = None
    """A `module:function` that each process calls before its first job."""
    on_stop: str | None = None
    """A `module:function` that each process calls before it exits."""
    on_error: str | None = None
    """A `module:function` that is called with the exception and the message when a job times out, kills its child
    process, or raises anything but `Retry`, `Snooze`, `Reject` or `Defer`. After `raise Retry(…) from error`, and
    likewise for the other three, it gets `error`."""
    on_dead: str | None = None
    """A `module:function` that is called with the exception and the message at a job's last failure."""

    def hooks(self) -> dict[str, str]:
        """Return the `module:function` of each hook that is set, by its key."""
        return {key: name for key in HOOKS if (name := getattr(self, key)) is not None}

    @field_validator(*HOOKS)
    @classmethod
    def _check_hook(cls, name: str | None) -> str | None:
        if name is not None and not REFERENCE.fullmatch(name):
            raise ValueError('"module:function", such as "shop.jobs:report_error"')
        return name

    @field_validator("jobs")
    @classmethod
    def _check_modules(cls, modules: tuple[str, ...]) -> tuple[str, ...]:
        if not all(MODULE.fullmatch(name) and not name.endswith(".py") for name in modules):
            raise ValueError('a list of modules as Python imports them, such as ["shop.jobs"] for shop/jobs.py')
        return modules

    @field_validator("handlers")
    @classmethod
    def _check_handlers(cls, handlers: dict[str, str], info: ValidationInfo) -> dict[str, str]:
        if not handlers and info.data.get("jobs") == ():
            raise ValueError(
                'a table such as { "Kind" = "module:name" }, or else the key jobs = ["module"] (a queue needs neither, '
                "if it has no consume, and other local sinks have them and agree on their hooks)"
            )
        for kind, name in handlers.items():
            if not kind or not REFERENCE.fullmatch(name):
                raise ValueError('"module:function" for each kind, such as "shop.jobs:send_receipt"')
        return handlers

    @field_validator("store_error_text")
    @classmethod
    def _default_to_log_error_text(cls, is_stored: bool | None, info: ValidationInfo) -> bool:
        return bool(info.data.get("log_error_text")) if is_stored is None else is_stored

    @field_validator("jobs_per_process")
    @classmethod
    def _needs_processes(cls, jobs: int | None, info: ValidationInfo) -> int | None:
        if jobs is not None and info.data.get("executor") == "thread":
            raise ValueError('this key only beside executor = "process"')
        return jobs

    @field_validator("timeout", "cleanup_timeout")
    @classmethod
    def _check_timeout(cls, seconds: float) -> float:
        if not 0 < seconds <= MAX_TIMEOUT_S:
            raise ValueError("a duration above zero and up to 30 days")
        return seconds
