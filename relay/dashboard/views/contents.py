"""The page of one pending or dead message. Its payload and headers are read only on request, and are masked here unless
the user may see them unmasked."""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from relay.admin.attempts import Attempt, failed_attempts
from relay.basics.statements import statement
from relay.dashboard import lists, masks, search
from relay.dashboard.causes import message_values
from relay.dashboard.queries import BoundedDatabase, Panel, describe_problem
from relay.dashboard.site import Visit
from relay.errors import RelayError, UsageError
from relay.runtime.log import log
from relay.runtime.terminal import shown

MAX_PAYLOAD_BYTES: Final = {"text": 64 * 1024, "raw": 16 * 1024, "download": 2**20}
"""The maximum number of payload bytes to read, for each value of the parameter `show`."""
FOLD_LINES = 25
"""A text of more than twice as many lines is folded after this many."""
FOLD_CHARACTERS = 2500
"""A text of more than twice as many characters is folded after this many."""
WITHHELD: Final = "The body is binary, so masks cannot be applied to it. It is not shown."


class Contents(NamedTuple):
    """A message's headers and payload, cut and masked for the current user."""

    headers: bytes | None
    payload: bytes | None
    """None if the payload is binary and masks apply, so that it cannot be shown."""
    is_json: bool
    is_cut: bool
    is_masked: bool
    encoding: str


class Failures(NamedTuple):
    """A message's failed attempts, for the current user."""

    groups: list[list[Attempt]]
    """The attempts, newest first. Consecutive attempts with the same error and traceback are grouped."""
    has_tracebacks: bool
    may_see_text: bool
    has_text: bool


def dead_message(visit: Visit) -> Response:
    return _message(visit, None)


def live_message(visit: Visit) -> Response:
    ctid = re.fullmatch(r"\(([0-9]{1,10}),[0-9]{1,5}\)", visit.params.get("place", ""))
    if not ctid:
        raise UsageError("expected the place of the message, as in the links of the list")
    return _message(visit, int(ctid[1]))


def _message(visit: Visit, page: int | None) -> Response:
    """Show the message with the URL's id: a dead message if `page` is None, else a pending one in that heap page."""
    id = lists.number(visit.request.path_params["id"])
    display_mode = visit.params.get("show")
    if display_mode is not None and display_mode not in MAX_PAYLOAD_BYTES:
        raise UsageError(f"expected one of these for show: {', '.join(MAX_PAYLOAD_BYTES)}")
    if display_mode and visit.person.payloads == "none":
        return visit.refuse(403, "Refused", "Your user may not see payloads.")
    panel = visit.panel(
        lambda database: (
            search.dead_message(database, id) if page is None else search.pending_message(database, id, page)
        )
    )
    if panel.value == []:
        explanation = "It was requeued or discarded." if page is None else "It was delivered, or has changed its state."
        return visit.render("refused", 404, title=f"Message {id} is not here", text=explanation, search=id)
    contents: Panel[Contents] = Panel()
    if display_mode and panel.value:
        contents = _contents(visit, id, panel.value[0]["place"], MAX_PAYLOAD_BYTES[display_mode])
    if display_mode == "download" and contents.value:
        return _download(visit, id, contents.value)
    texts = {name: _fold(text) for name, text in _texts(contents.value, display_mode).items()} if contents.value else {}
    causes = message_values(visit, panel.value or [])
    failures = _failures(visit, id, panel.value[0]["place"], contents) if panel.value else Panel[Failures]()
    values: dict[str, Any] = {"found": panel, "contents": contents, "texts": texts, "failures": failures}
    # A page that shows a payload does not refresh itself, because every view of a payload is logged.
    return visit.render("message", live=not display_mode, id=id, is_dead=page is None, **values, **causes)


def _failures(visit: Visit, id: int, ctid: str | None, contents: Panel[Contents]) -> Panel[Failures]:
    """Return a message's failed attempts. The texts of exceptions are shown together with the `contents`."""
    # Users with masks may not see exception texts, because a mask's path cannot locate a value in such a text.
    may_see_text = visit.person.payloads != "none" and not _masks(visit)
    with_text = may_see_text and contents.value is not None

    def read(database: BoundedDatabase) -> Failures:
        attempts_without_text = failed_attempts(database, id, ctid, with_text=False)
        attempts = failed_attempts(database, id, ctid, with_text=True) if with_text else attempts_without_text
        groups = [
            list(group) for _, group in groupby(reversed(attempts), lambda attempt: (attempt.error, attempt.traceback))
        ]
        return Failures(
            groups,
            any(attempt.traceback for attempt in attempts_without_text),
            may_see_text,
            attempts != attempts_without_text,
        )

    return visit.site.operator_reader().panel(read) if with_text else visit.panel(read)


def _masks(visit: Visit) -> Sequence[str]:
    return visit.site.config.masks if visit.person.payloads == "masked" else ()


def _contents(visit: Visit, id: int, ctid: str | None, max_bytes: int) -> Panel[Contents]:
    site = visit.site
    person = visit.person
    try:
        with (site.operator or site.primary).borrow() as database:
            rows = database.query(
                statement("dashboard/dashboard/list_contents"), {"id": id, "place": ctid, "bytes": max_bytes + 1}
            )
            encoding = database.encoding
    except RelayError as error:
        problem = describe_problem(error)
        if not site.operator:
            problem += ". Payloads are read through operator_url"
        return Panel(problem=problem)
    if not rows:
        return Panel(problem="The message was just delivered, removed or changed. Search for its id.")
    log.info("payload was shown", code="dashboard_payload_shown", user=person.name, id=id, payloads=person.payloads)
    ((headers, payload, is_json),) = rows
    paths = _masks(visit)
    suffixes = masks.paths_under("payload", paths)
    if is_json:
        visible_payload = masks.masked(payload[:max_bytes], suffixes, encoding)
    elif suffixes:
        visible_payload = None
    else:
        visible_payload = payload[:max_bytes]
    if headers:
        headers = masks.masked(headers[:max_bytes], masks.paths_under("headers", paths), encoding)
    return Panel(
        Contents(
            headers,
            visible_payload,
            is_json,
            len(payload) > max_bytes,
            visible_payload != payload[:max_bytes],
            encoding,
        )
    )


def _download(visit: Visit, id: int, contents: Contents) -> Response:
    if contents.payload is None:
        return visit.refuse(403, "Refused", WITHHELD)
    if contents.is_cut:
        return visit.refuse(400, "Too large", "The payload is larger than 1 MiB. Use the command line with --payload.")
    stem = f"message-{id}-masked" if contents.is_masked else f"message-{id}"
    name = f"{stem}.json" if contents.is_json else f"{stem}.bin"
    # Send the payload as a binary attachment, so that a browser never executes it.
    headers = {"Content-Disposition": f'attachment; filename="{name}"'}
    return Response(contents.payload, media_type="application/octet-stream", headers=headers)


def _texts(contents: Contents, display_mode: str | None) -> dict[str, str]:
    def readable(text: bytes) -> str:
        return "\n".join(map(shown, masks.indented(text).decode(contents.encoding, errors="replace").split("\n")))

    payload = contents.payload
    show = readable if contents.is_json and display_mode == "text" else hex_dump
    return {
        "Payload": WITHHELD if payload is None else show(payload),
        "Headers": readable(contents.headers) if contents.headers else "none",
    }


def _fold(text: str) -> tuple[str, str]:
    """Split a text into the beginning that is shown at once, and the folded rest."""
    lines = text.split("\n")
    if len(lines) <= 2 * FOLD_LINES and len(text) <= 2 * FOLD_CHARACTERS:
        return text, ""
    beginning = "\n".join(lines[:FOLD_LINES])[:FOLD_CHARACTERS]
    return beginning, text[len(beginning) :].removeprefix("\n")


def hex_dump(data: bytes) -> str:
    """Format bytes as lines of an offset, 16 bytes in hex, and the same bytes as ASCII."""
    lines = ((offset, data[offset : offset + 16]) for offset in range(0, len(data), 16))
    return "\n".join(
        f"{offset:06x}  {line.hex(' '):47}  {''.join(chr(byte) if 32 <= byte < 127 else '.' for byte in line)}"
        for offset, line in lines
    )
