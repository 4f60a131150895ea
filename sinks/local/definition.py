"""The worker's side of a function with the decorator `relay.jobs.job`. It needs only the standard library."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from inspect import Parameter, iscoroutine, signature, unwrap
from traceback import walk_tb
from typing import Any, Final, NamedTuple
from zlib import crc32

from sinks.contract.outcomes import MISFIT
from sinks.local.arguments.codecs import PLAIN, Mismatch
from sinks.local.arguments.plan import ALL, TYPED, Plan, named_in, parse_exactly
from sinks.local.message import JobFailure, Message, Reject
from sinks.local.running import RUNNING, Running

_parse: Final = json.JSONDecoder().decode


class Misfit(JobFailure):
    """A payload is for another version of its job. The message waits for a relay that has that version.

    Args:
        group: a hash of the mismatch. Payloads with the same hash wait together.
    """

    def __init__(self, reason: str, group: int = 0) -> None:
        super().__init__(reason)
        self.group = group


class Limits(NamedTuple):
    """A job's own limits. None stands for the sink's."""

    timeout_s: float | None = None
    max_attempts: int | None = None
    backoff: Sequence[float] | None = None
    """The fields of a `JobBackoff`. They are a plain sequence, because a child process reports its limits as JSON."""
    has_reject_on: bool = False
    declared: Mapping[str, Any] | None = None
    """The options that the job declares, as `sinks.contract.declared.Declared`. None for a plain handler."""


class JobBackoff(NamedTuple):
    """The bounds of a job's random delay before a retry. They mean what `base` and `max` of a sink's backoff mean."""

    base_s: float
    max_s: float

    def delay_s(self, attempt: int) -> float:
        """Return a delay after the failure of this attempt, as `backoff` in sql/claims/settle.sql does for a sink."""
        return random.random() * min(self.max_s, self.base_s * 2.0 ** min(attempt - 1, 60))


class JobDefinition:
    """A function that takes a message's payload as its arguments."""

    queue: str | None = None
    """The name of the local sink that runs the job. With None, the routes decide."""
    backoff: JobBackoff | None = None
    """The job's own delays between attempts. None stands for the sink's."""
    reject_on: tuple[type[BaseException], ...] = ()
    """The exceptions that make the job dead at once."""
    typed: bool | None = None
    """Which annotated arguments get their types back: all, none, or with None those that the writer converted."""

    def __init__(self, function: Callable[..., Any], kind: str, limits: Limits) -> None:
        self.function = function
        self.kind = kind
        self.limits = limits
        self.signature = signature(function)
        self.plan = Plan(function, self.signature)
        self._inner = unwrap(function)

    def run(self, message: Message) -> Any:
        """Call the function. A JSON object gives the arguments by name, and an array by position."""
        by_position, by_name = self._read(message)
        try:
            result = self.function(*by_position, **by_name)
        except TypeError as error:
            self._explain(error, by_position, by_name)
            raise
        if self._inner is not self.function and iscoroutine(result):
            return self._await_wrapper(result, by_position, by_name)
        return result

    def handle(self, message: Message) -> Any:
        """Run the job for a message, which is its `current_message` meanwhile. Return the function's result."""
        running = Running(message)
        token = RUNNING.set(running)
        try:
            result = self.run(message)
        finally:
            RUNNING.reset(token)
        return _await_as(running, result) if iscoroutine(result) else result

    def arguments(self, message: Message) -> dict[str, Any]:
        """Return what `run` would pass to the function, by name. Raises `Reject` or `JobFailure` for a wrong form."""
        by_position, by_name = self._read(message)
        return dict(zip(self.signature.parameters, by_position, strict=False), **by_name)

    def _read(self, message: Message) -> tuple[Sequence[Any], Mapping[str, Any]]:
        if message.body is not None:
            raise Reject("expected a JSON payload with the job's arguments, got bytes")
        is_typed = TYPED in message.headers if self.typed is None else self.typed
        # Parse anew: the job may change its arguments, and that must not change `message.payload`. It is also faster.
        payload = (parse_exactly if is_typed else _parse)(message.data.decode())
        by_position: Sequence[Any]
        by_position, by_name = (
            ((), payload) if type(payload) is dict else (payload if type(payload) is list else [payload], {})
        )
        if is_typed:
            by_position, by_name = self._restore(by_position, by_name, message.headers.get(TYPED))
        return by_position, by_name

    def _restore(
        self, by_position: Sequence[Any], by_name: Mapping[str, Any], header: Any
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments with their types, as far as the job or the header `TYPED` asks for them."""
        names = [one.name for one in self.signature.parameters.values() if one.kind is Parameter.POSITIONAL_OR_KEYWORD]
        written = named_in(header, [*names, *by_name])

        def restore(name: str, raw: Any) -> Any:
            try:
                if name in written and (written[name] or not self.typed):  # See `header_of`.
                    return self.plan.restore(name, raw, written[name])
                return self.plan.decode(name, raw) if self.typed or header == ALL else PLAIN.decode(raw)
            except Mismatch as error:
                reason = f"{MISFIT}: {error.path}: {error}"
                # The writer has checked the form of what it converted, so it must have another version of the job.
                if error.is_other_version or (name in written and not error.is_refusal):
                    raise Misfit(reason, crc32(reason.encode())) from None
                raise JobFailure(reason) from None

        first = [restore(name, raw) for name, raw in zip(names, by_position, strict=False)]
        rest = PLAIN.decode(list(by_position[len(first) :]))
        return first + rest, {name: restore(name, raw) for name, raw in by_name.items()}

    async def _await_wrapper(
        self, work: Coroutine[Any, Any, Any], by_position: Sequence[Any], by_name: Mapping[str, Any]
    ) -> Any:
        try:
            return await work
        except TypeError as error:
            self._explain(error, by_position, by_name)
            raise

    def _explain(self, error: TypeError, by_position: Sequence[Any], by_name: Mapping[str, Any]) -> None:
        """Raise `Misfit` if the function never began, because the arguments do not fit it.

        That is not checked before the call, because a decorator may add or take arguments.
        """
        frames = [frame.f_code for frame, _ in walk_tb(error.__traceback__)]
        if len(frames) > 1 and getattr(self._inner, "__code__", frames[1]) in frames:
            return
        parameters = [one for one in self.signature.parameters.values() if one.kind != Parameter.VAR_KEYWORD]
        names = [one.name for one in parameters]
        required = [one.name for one in parameters[len(by_position) :] if one.default is Parameter.empty]
        missing = [name for name in required if name not in by_name]
        unknown = sorted(by_name.keys() - names) if len(names) == len(self.signature.parameters) else []
        # An unknown name is part of the payload, so only their number is given.
        surplus = len(unknown) + len(by_position[len(names) :])
        faults = [f"{', '.join(missing)} missing"] * bool(missing) + [f"{surplus} unknown"] * bool(surplus)
        if faults or len(frames) == 1:
            reason = f"{MISFIT} ({', '.join(names)}): {'; '.join(faults) or 'wrong form'}"
            raise Misfit(reason, crc32(ascii((reason, unknown)).encode())) from None


async def _await_as(running: Running, work: Coroutine[Any, Any, Any]) -> Any:
    token = RUNNING.set(running)
    try:
        return await work
    finally:
        RUNNING.reset(token)
