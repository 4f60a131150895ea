"""Output that several commands share: notices, questions, JSON documents, and lists and details of messages."""

from __future__ import annotations

import json
import select
import sys
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from relay.commands import Globals
from relay.errors import RelayError
from relay.runtime.terminal import print_table, shown, shown_key

if TYPE_CHECKING:
    from relay.admin.holds import ActiveHold

CONFIRM_TIMEOUT_S = 10.0
"""Seconds that `confirm` waits for input when standard input is not a terminal."""


LONGEST_TEXT = 100
"""The maximum length of a table cell with a kind or key, in characters."""
LONGEST_ERROR = 500
"""The maximum length of a table cell with an error, in characters."""

LONGEST_FIELD = 2000
"""The number of characters after which `print_fields` truncates a value. Payloads are printed in full."""


def print_notice(text: str) -> None:
    """Print text with control characters escaped on standard error, which keeps standard output free for results."""
    click.echo("\n".join(map(shown, text.split("\n"))), err=True)


def confirm(question: str) -> None:
    """Ask a yes/no question on standard error, and abort the command unless the answer is yes.

    Raises:
        RelayError: standard input has ended, or is not a terminal and provides no answer in time.
    """
    no_answer = RelayError(f"no answer on standard input: {question} Nothing was changed: pass --yes to confirm")
    if not sys.stdin.isatty() and not select.select([sys.stdin], [], [], CONFIRM_TIMEOUT_S)[0]:
        raise no_answer
    try:
        is_confirmed = click.confirm(f"{question} (--yes skips this question)", err=True)
    except click.Abort as error:
        if isinstance(error.__context__, EOFError):
            raise no_answer from error
        raise
    if not is_confirmed:
        raise click.Abort


def json_text(document: Any) -> str:
    """Return a document as JSON. It is ASCII, so that text from messages cannot control a terminal."""
    return json.dumps(document, indent=2, default=str)


def print_json(document: Any) -> None:
    """Print the command's one JSON document on standard output.

    An object is printed when the command ends, so that an error that follows can be added to it.
    """
    if isinstance(document, dict):
        _globals().document = document
    else:
        begin_json_list()
        click.echo(json_text(document))


def print_result(text: str, document: dict[str, Any], *, as_json: bool) -> None:
    """Print a command's result: `document` with `as_json`, and otherwise `text`."""
    if as_json:
        print_json(document)
    else:
        click.echo(text)


def print_text(field: str, text: str, *, as_json: bool) -> None:
    """Print the contents of a file as they are, or with `as_json` as the one field of an object."""
    if as_json:
        print_json({field: text})
    else:
        click.echo(text, nl=False)


def begin_json_list() -> None:
    """Note that the command prints a JSON list, so that no error document follows it."""
    _globals().printed_list = True


def _globals() -> Globals:
    return click.get_current_context().ensure_object(Globals)


def stream_json(messages: Iterable[Mapping[str, Any]]) -> None:
    """Print a JSON list in ASCII one item at a time, so that it need not fit into memory.

    After an error the list is left unclosed, so that a reader cannot mistake it for a complete list.
    """
    options = _globals()
    separator = "[\n"
    for message in messages:
        options.printed_list = True
        sys.stdout.write(separator + json.dumps(jsonable(message)))
        separator = ",\n"
    sys.stdout.write("[]\n" if separator == "[\n" else "\n]\n")


def print_page(
    messages: Iterator[Any],
    limit: int | None,
    titles: Sequence[str],
    row: Callable[[Any], Sequence[str]],
    *,
    as_json: bool,
    if_empty: str,
) -> None:
    """Print up to `limit` messages (None: all) as a JSON list, or as a table with the column headings `titles`.

    `row` gives a message's cells. `if_empty` is printed in place of an empty table. If a table leaves messages out, the
    option that gets the next page is printed on standard error.
    """
    if as_json:
        stream_json(message._asdict() for message in islice(messages, limit))
    elif page := list(islice(messages, limit)):
        has_more = next(messages, None) is not None
        print_table(titles, [row(message) for message in page])
        if has_more:
            print_notice(f"there are more: --after {page[-1].id}, or --all")
    else:
        click.echo(if_empty)


def print_fields(message: Mapping[str, Any]) -> None:
    """Print a message's fields, one line for each field and for each item of a list. Its failed attempts follow."""
    fields = {name: value for name, value in message.items() if name != "failed_attempts"}
    width = max(map(len, fields))
    for name, value in fields.items():
        is_payload = name in ("payload", "body")
        items = value if isinstance(value, list) else [value]
        for line in items:
            text = line if isinstance(line, str) else json.dumps(line, ensure_ascii=False)
            click.echo(f"{name:{width}}  {shown(text) if is_payload else _shortened(text)}")
    previous_traceback = None
    for attempt in message.get("failed_attempts", ()):
        click.echo(f"\nattempt {attempt['attempt']} failed at {attempt['failed_at']}: {_shortened(attempt['error'])}")
        if (traceback := attempt["traceback"]) is not None:
            lines = ["(the same traceback)"] if traceback == previous_traceback else traceback.split("\n")
            click.echo("\n".join(f"  {shown(line)}".rstrip() for line in lines))
        previous_traceback = traceback


def _shortened(text: str) -> str:
    """Return `text` with control characters escaped, and cut after `LONGEST_FIELD` characters.

    A cut text ends with the number of characters left out.
    """
    rest = len(text) - LONGEST_FIELD
    return shown(text) if rest <= 0 else f"{shown(text[:LONGEST_FIELD])}… ({rest:,} more characters: --json)"


def jsonable(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields with values that JSON can hold: times in ISO 8601, UUIDs as text, bytes in base64."""
    return {name: _jsonable_value(value) for name, value in fields.items()}


def _jsonable_value(value: Any) -> Any:
    match value:
        case datetime():
            return value.isoformat()
        case UUID():
            return str(value)
        case bytes():
            return b64encode(value).decode()
        case tuple() if hasattr(value, "_asdict"):
            return jsonable(value._asdict())
        case list():
            return [_jsonable_value(item) for item in value]
        case _:
            return value


def age(seconds: float | None) -> str:
    """Format seconds in the largest unit that fits at least twice: `1.5s`, `90.0s`, `3m`, `47h`. None gives `-`."""
    if seconds is None:
        return "-"
    for unit, length in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:.1f}s"


def describe_hold(hold: ActiveHold) -> str:
    """Describe the filters of a hold: `sink orders, kind order.*`."""
    header = None if hold.header is None else f"{hold.header}={hold.header_value}"
    filters = {"sink": hold.sink, "kind": hold.kind, "key": hold.key, "header": header}
    return ", ".join(f"{name} {shown_key(value)}" for name, value in filters.items() if value is not None)
