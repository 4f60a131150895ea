"""Runs functions that are decorated with `relay.jobs.job`. This module needs only the standard library."""

import json
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from inspect import Parameter, iscoroutine, unwrap
from traceback import walk_tb
from typing import Any, Final, NamedTuple
from zlib import crc32

from sinks.contract.outcomes import MISFIT
from sinks.local.arguments.codecs import PLAIN, Mismatch
from sinks.local.arguments.names import signature_of
from sinks.local.arguments.plan import ALL, TYPED, Plan, named_in, parse_exactly
from sinks.local.message import JobFailure, Message, Reject
from sinks.local.running import RUNNING, Running

_parse_json: Final = json.JSONDecoder().decode


class Misfit(JobFailure):
    """A payload is for another version of its job. The message waits for a relay that has that version.

    Args:
        group: a hash of the mismatch. Payloads with the same hash wait together.
    """

    def __init__(self, reason: str, group: int = 0) -> None:
        super().__init__(reason)
        self.group = group


class Limits(NamedTuple):
    """The limits that a job declares. None means that the sink's setting applies."""

    timeout_s: float | None = None
    max_attempts: int | None = None
    backoff: Sequence[float] | None = None
    """The fields of a `JobBackoff`. They are a plain sequence, because a child process reports its limits as JSON."""
    has_reject_on: bool = False
    declared: Mapping[str, Any] | None = None
    """The options that the job declares, as `sinks.contract.declared.Declared`. None for a plain handler."""


class JobBackoff(NamedTuple):
    """The bounds of a job's random delay before a retry, like `base` and `max` in a sink's backoff."""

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
    """The job's delays between attempts. None means that the sink's backoff applies."""
    reject_on: tuple[type[BaseException], ...] = ()
    """The exceptions that make the job dead at once."""
    typed: bool | None = None
    """False passes arguments as plain JSON. True converts even those that fit, as text fits `UUID | str`."""

    def __init__(self, function: Callable[..., Any], kind: str, limits: Limits) -> None:
        self.function = function
        self.kind = kind
        self.limits = limits
        self.signature = signature_of(function)
        self.plan = Plan(function, self.signature)
        self._unwrapped_function = unwrap(function)
        self._positional_names = [
            parameter.name
            for parameter in self.signature.parameters.values()
            if parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
        ]

    def run(self, message: Message) -> Any:
        """Call the function. A JSON object gives the arguments by name, and an array by position."""
        args, kwargs = self._parse_arguments(message)
        try:
            result = self.function(*args, **kwargs)
        except TypeError as error:
            self._raise_if_signature_mismatch(error, args, kwargs)
            raise
        if self._unwrapped_function is not self.function and iscoroutine(result):
            return self._await_wrapper(result, args, kwargs)
        return result

    def handle(self, message: Message) -> Any:
        """Run the job with `message` as its `current_message`, and return the function's result."""
        running = Running(message)
        token = RUNNING.set(running)
        try:
            result = self.run(message)
        finally:
            RUNNING.reset(token)
        return _await_as_current_job(running, result) if iscoroutine(result) else result

    def arguments(self, message: Message) -> dict[str, Any]:
        """Return what `run` would pass to the function, by name. Raises `Reject` or `JobFailure` for a wrong form."""
        args, kwargs = self._parse_arguments(message)
        return dict(zip(self.signature.parameters, args, strict=False), **kwargs)

    def _parse_arguments(self, message: Message) -> tuple[Sequence[Any], Mapping[str, Any]]:
        if message.body is not None:
            raise Reject("expected a JSON payload with the job's arguments, got bytes")
        # Parse the JSON again, so that a job that modifies its arguments does not modify `message.payload`. This is
        # also faster.
        text = message.data.decode()
        if self.typed is False:
            return _split(_parse_json(text))
        if not self.typed and TYPED not in message.headers:
            args, kwargs = _split(_parse_json(text))
            if self._all_fit(args, kwargs):
                return args, kwargs
        return self._restore_types(*_split(parse_exactly(text)), message.headers.get(TYPED))

    def _all_fit(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        fits = self.plan.fits
        args_fit = all(map(fits, self._positional_names, args, strict=False))
        return args_fit and all(map(fits, kwargs, kwargs.values(), strict=True))

    def _restore_types(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], header: Any
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments with their annotated types. `header` is the value of `TYPED`, or None."""
        names = self._positional_names
        notes_by_name = named_in(header, [*names, *kwargs])

        def restore(name: str, raw: Any) -> Any:
            try:
                if name in notes_by_name and (notes_by_name[name] or not self.typed):  # See `header_of`.
                    return self.plan.restore(name, raw, notes_by_name[name])
                return self.plan.decode(name, raw) if self.typed or header == ALL else self.plan.conform(name, raw)
            except Mismatch as error:
                reason = f"{MISFIT}: {error.path}: {error}"
                # The writer validated the arguments that it converted. If such an argument has the wrong shape here,
                # the writer must have another version of the job.
                if error.is_other_version or (name in notes_by_name and not error.is_refusal):
                    raise Misfit(reason, crc32(reason.encode())) from None
                raise JobFailure(reason) from None

        declared_args = [restore(name, raw) for name, raw in zip(names, args, strict=False)]
        extra_args = PLAIN.decode(list(args[len(declared_args) :]))
        return declared_args + extra_args, {name: restore(name, raw) for name, raw in kwargs.items()}

    async def _await_wrapper(
        self, coroutine: Coroutine[Any, Any, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        try:
            return await coroutine
        except TypeError as error:
            self._raise_if_signature_mismatch(error, args, kwargs)
            raise

    def _raise_if_signature_mismatch(self, error: TypeError, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Raise `Misfit` if the function never started because the arguments do not match its signature.

        The signature is not checked before the call, because a decorator may add or remove arguments.
        """
        frames = [frame.f_code for frame, _ in walk_tb(error.__traceback__)]
        if len(frames) > 1 and getattr(self._unwrapped_function, "__code__", frames[1]) in frames:
            return
        parameters = [
            parameter for parameter in self.signature.parameters.values() if parameter.kind != Parameter.VAR_KEYWORD
        ]
        names = [parameter.name for parameter in parameters]
        required_names = [
            parameter.name for parameter in parameters[len(args) :] if parameter.default is Parameter.empty
        ]
        missing_names = [name for name in required_names if name not in kwargs]
        unknown_names = sorted(kwargs.keys() - names) if len(names) == len(self.signature.parameters) else []
        # Unknown names are payload data, so the error reports only their count.
        extra_count = len(unknown_names) + len(args[len(names) :])
        problems = []
        if missing_names:
            problems.append(f"{', '.join(missing_names)} missing")
        if extra_count:
            problems.append(f"{extra_count} unknown")
        if problems or len(frames) == 1:
            reason = f"{MISFIT} ({', '.join(names)}): {'; '.join(problems) or 'wrong form'}"
            raise Misfit(reason, crc32(ascii((reason, unknown_names)).encode())) from None


def _split(payload: Any) -> tuple[Sequence[Any], Mapping[str, Any]]:
    """Return a payload as positional and keyword arguments."""
    if type(payload) is dict:
        return (), payload
    return payload if type(payload) is list else [payload], {}


async def _await_as_current_job(running: Running, coroutine: Coroutine[Any, Any, Any]) -> Any:
    token = RUNNING.set(running)
    try:
        return await coroutine
    finally:
        RUNNING.reset(token)
