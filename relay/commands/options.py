"""Options and value types that several commands share."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from functools import partial, reduce
from typing import TYPE_CHECKING, Any

import click

from relay.config.key_paths import MAX_DEPTH, too_deep
from relay.errors import UsageError
from relay.runtime.terminal import cut, one_line

if TYPE_CHECKING:
    WholeNumber = click.ParamType[int]
else:
    WholeNumber = click.ParamType  # Older versions of click take no subscript.

REASON = "relay.reason"
"""The key under which click's `Context.meta` holds the value of `--reason`."""

DEFAULT_LIMIT = 100
"""The number of rows that a list prints without `--limit`."""

READING_COMMANDS = frozenset({"audit", "doctor", "list", "show", "status", "trace", "verify"})
"""The commands that accept an ambiguous duration such as `6M`, because they change no message. All others refuse it."""

DELETING_COMMANDS = frozenset({"cancel", "discard", "erase"})
"""The commands that also refuse a number without a unit that may be meant as days."""

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


class VariableOption(click.Option):
    """An option whose `envvar` may have the quotes and line ending of an env file."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        from relay.config.interpolation import trimmed, unquoted

        return unquoted(trimmed(super().resolve_envvar_value(ctx) or "")) or None


def stacked(*options: Decorator) -> Decorator:
    """Combine option decorators into one. `--help` lists the options in the order given."""
    return lambda command: reduce(lambda inner, option: option(inner), reversed(options), command)


def reason(*, required: bool = False) -> Decorator:
    """Return a decorator that adds `--reason`, whose text goes to the audit log.

    The command's function gets it as the argument `reason` only if `required` is true.
    """

    def remember(ctx: click.Context, _: click.Parameter, text: str | None) -> str | None:
        line = None if text is None else one_line(text)
        ctx.meta[REASON] = line
        if line == "":
            raise UsageError("expected a reason, got an empty text")
        return line

    shown_in = "relay status and relay audit" if required else "relay audit"
    return click.option(
        "--reason",
        required=required,
        expose_value=required,
        callback=remember,
        metavar="TEXT",
        help=f"The reason for this change. It appears in {shown_in}.",
    )


def duration(text: str) -> float:
    """Parse a duration such as `500ms`, `90min`, `1h30m` or `7 days` into seconds.

    Raises:
        click.BadParameter: `text` is not a duration, or is ambiguous and the command changes messages.
    """
    from sinks.quantities import parse_duration

    _refuse_ambiguous(text)
    return parsed(parse_duration, text)


def moment(text: str) -> timedelta | datetime:
    """Parse a time, or a duration that counts backwards from now; see `relay.commands.times.parse_time`.

    Raises:
        click.BadParameter: `text` is neither, or is ambiguous and the command changes messages.
    """
    return _time(text, future=False)


def future_moment(text: str) -> timedelta | datetime:
    """Parse a time, or a duration that counts forwards from now. Raises as `moment` does."""
    return _time(text, future=True)


def _time(text: str, *, future: bool) -> timedelta | datetime:
    from relay.commands.times import DAY_NAMES, parse_time

    _refuse_ambiguous(text)
    time = parsed(partial(parse_time, future=future), text)
    # PostgreSQL reads "yesterday" as midnight, and GNU date as 24 hours ago.
    if DAY_NAMES.get(text.strip().lower()) and _command_name() not in READING_COMMANDS:
        raise click.BadParameter(f'"{text}" may mean 00:00 UTC (write {time:%Y-%m-%d}) or this time of day (write 24h)')
    return time


def _refuse_ambiguous(text: str) -> None:
    from sinks.quantities import ambiguity

    name = _command_name()
    if name in READING_COMMANDS:
        return
    max_days = 365 if name in DELETING_COMMANDS else 0
    if ambiguity_text := ambiguity(text, max_days=max_days):
        raise click.BadParameter(f"expected an unambiguous value: {ambiguity_text}")


def _command_name() -> str | None:
    """Return the last word of the command whose options are being parsed: `discard` for `relay dead discard`."""
    context = click.get_current_context(silent=True)
    return context.command.name if context else None


def parsed[T](parse: Callable[[str], T], text: str) -> T:
    """Return `parse(text)`. Its `ValueError`, which describes the expected value, becomes `click.BadParameter`."""
    try:
        return parse(text)
    except ValueError as error:
        raise click.BadParameter(f'expected {error}, got "{cut(text, 100)}"') from error


class Percent(click.IntRange):
    """The click type of a whole percentage from 0 to 100, with or without `%`."""

    def __init__(self) -> None:
        super().__init__(0, 100)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        number: Any = str(value).strip().removesuffix("%")
        return super().convert(number, param, ctx)


class Word(click.Choice[str]):
    """A case-insensitive choice of words. `synonyms` maps alternative words to `choices`."""

    def __init__(self, choices: Iterable[str], synonyms: Mapping[str, str] | None = None) -> None:
        super().__init__(list(choices))
        self._synonyms = synonyms or {}

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        word = str(value).strip().lower()
        return super().convert(self._synonyms.get(word, word), param, ctx)


class ExactText(str):
    """A header value that was given as a JSON string. Unlike plain text, it must not match a number or a boolean."""


def header(text: str) -> tuple[str, Any]:
    """Parse `NAME=TEXT` or `NAME:=JSON` into a header's name and value.

    Raises:
        click.BadParameter: `text` has neither form.
    """
    name, equals, value = text.partition("=")
    if not equals or not name.rstrip(":"):
        raise click.BadParameter(f'expected NAME=TEXT or NAME:=JSON, got "{cut(text, 100)}"')
    if not name.endswith(":"):
        return name, value
    depth_error = click.BadParameter(f"expected at most {MAX_DEPTH} levels of JSON after {cut(name, 100)}=, got more")
    try:
        document = json.loads(value)
    except RecursionError:
        raise depth_error from None
    except ValueError as error:
        raise click.BadParameter(f"expected JSON after {cut(name, 100)}=, got something else: {error}") from error
    if too_deep(document):
        raise depth_error
    return name[:-1], ExactText(document) if isinstance(document, str) else document


class MessageId(WholeNumber):
    """The click type of a message's row id: a whole number in the range of PostgreSQL's bigint."""

    name = "id"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value)
        if not re.fullmatch(r"[+-]?[0-9]{1,19}", text) or not -(2**63) <= int(text) < 2**63:
            raise UsageError(
                f'expected the id of a message, a whole number as in relay dead list, got "{cut(text, 100)}"'
            )
        return int(text)


ID = MessageId()

paging_options = stacked(
    click.option(
        "--limit",
        type=click.IntRange(1),
        help=f"Row limit. Default: {DEFAULT_LIMIT}; no limit with --all or --json.",
    ),
    click.option("--after", type=ID, default=0, help="Start after this id, to get the next page.", metavar="ID"),
    click.option("--json", "as_json", is_flag=True, help="Print a JSON list."),
)


def page_limit(limit: int | None, *, everything: bool, as_json: bool) -> int | None:
    """Return the row limit that `paging_options` and `--all` select, or None for no limit."""
    if limit:
        return limit
    return None if everything or as_json else DEFAULT_LIMIT


show_options = stacked(
    click.option(
        "--payload", is_flag=True, help="Show the payload too (base64 if it is not JSON), and exception messages."
    ),
    click.option("--json", "as_json", is_flag=True, help="Print JSON."),
)

change_options = stacked(
    reason(),
    click.option("--yes", is_flag=True, help="Do not ask for confirmation."),
    click.option("--dry-run", is_flag=True, help="Count the messages and change nothing."),
    click.option("--json", "as_json", is_flag=True, help="Print JSON."),
)


def _only_value[T](_: click.Context, param: click.Parameter, values: tuple[T, ...]) -> T | None:
    if any(value != values[0] for value in values[1:]):
        raise UsageError(f"expected {param.opts[0]} once, got it {len(values)} times with different values")
    return values[0] if values else None


def single_option(*names: str, **attributes: Any) -> Decorator:
    """Return a `click.option` that rejects conflicting values. By default, click silently uses the last value."""
    return click.option(*names, multiple=True, callback=_only_value, **attributes)


content_options = stacked(
    single_option("--sink", metavar="NAME", help="Only messages of this sink."),
    single_option("--kind", metavar="PATTERN", help="Only kinds that match; * and ? are wildcards."),
    single_option("--key", metavar="TEXT", help="Only messages with this ordering key."),
    single_option("--header", type=header, metavar="NAME=TEXT", help="Only messages with this header; or NAME:=JSON."),
)
