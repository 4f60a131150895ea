"""The page of one pending or dead message. Its payload and headers are read only on request, and are masked here unless
the user may see them unmasked."""

from __future__ import annotations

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

BYTES: Final = {"text": 64 * 1024, "raw": 16 * 1024, "download": 2**20}
"""The most bytes of a payload that are read, for each value of the parameter `show`."""
FOLD_LINES, FOLD_CHARACTERS = 25, 2500
"""A text of more than twice as many lines or characters is folded after this many."""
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
    """The attempts, newest first. Neighbours that have failed alike are in one list."""
    has_tracebacks: bool
    may_see_text: bool
    has_text: bool


def dead_message(visit: Visit) -> Response:
    return _message(visit, None)


def live_message(visit: Visit) -> Response:
    place = re.fullmatch(r"\(([0-9]{1,10}),[0-9]{1,5}\)", visit.given.get("place", ""))
    if not place:
        raise UsageError("expected the place of the message, as in the links of the list")
    return _message(visit, int(place[1]))


def _message(visit: Visit, page: int | None) -> Response:
    """Show the dead message of the URL's id, or else the pending one in this page of `relay.outbox`."""
    id, way = lists.number(visit.request.path_params["id"]), visit.given.get("show")
    if way is not None and way not in BYTES:
        raise UsageError(f"expected one of these for show: {', '.join(BYTES)}")
    if way and visit.person.payloads == "none":
        return visit.refuse(403, "Refused", "Your user may not see payloads.")
    found = visit.panel(
        lambda database: (
            search.dead_message(database, id) if page is None else search.pending_message(database, id, page)
        )
    )
    if found.value == []:
        fate = "It was requeued or discarded." if page is None else "It was delivered, or has changed its state."
        return visit.render("refused", 404, title=f"Message {id} is not here", text=fate, search=id)
    contents = _contents(visit, id, found.value[0]["place"], BYTES[way]) if way and found.value else Panel[Contents]()
    if way == "download" and contents.value:
        return _download(visit, id, contents.value)
    texts = {name: _fold(text) for name, text in _texts(contents.value, way).items()} if contents.value else {}
    causes = message_values(visit, found.value or [])
    failures = _failures(visit, id, found.value[0]["place"], contents) if found.value else Panel[Failures]()
    values: dict[str, Any] = {"found": found, "contents": contents, "texts": texts, "failures": failures}
    # Not live: each view of a payload is logged.
    return visit.render("message", live=not way, id=id, is_dead=page is None, **values, **causes)


def _failures(visit: Visit, id: int, place: str | None, contents: Panel[Contents]) -> Panel[Failures]:
    """Return a message's failed attempts. The texts of exceptions are shown together with the `contents`."""
    # A mask names a place in the payload, and cannot find that value in the text of an exception.
    may_see_text = visit.person.payloads != "none" and not _masks(visit)
    with_text = may_see_text and contents.value is not None

    def read(database: BoundedDatabase) -> Failures:
        bare = failed_attempts(database, id, place, with_text=False)
        attempts = failed_attempts(database, id, place, with_text=True) if with_text else bare
        groups = [list(alike) for _, alike in groupby(reversed(attempts), lambda one: (one.error, one.traceback))]
        return Failures(groups, any(one.traceback for one in bare), may_see_text, attempts != bare)

    return visit.site.operator_reading().panel(read) if with_text else visit.panel(read)


def _masks(visit: Visit) -> Sequence[str]:
    return visit.site.own.masks if visit.person.payloads == "masked" else ()


def _contents(visit: Visit, id: int, place: str | None, most: int) -> Panel[Contents]:
    site, person = visit.site, visit.person
    try:
        with (site.operator or site.primary).borrow() as database:
            rows = database.query(
                statement("dashboard/dashboard/list_contents"), {"id": id, "place": place, "bytes": most + 1}
            )
            encoding = database.encoding
    except RelayError as error:
        return Panel(
            problem=describe_problem(error) + ("" if site.operator else ". Payloads are read through operator_url")
        )
    if not rows:
        return Panel(problem="The message was just delivered, removed or changed. Search for its id.")
    log.info("payload was shown", code="dashboard_payload_shown", user=person.name, id=id, payloads=person.payloads)
    ((headers, payload, is_json),) = rows
    paths = _masks(visit)
    rests = masks.paths_under("payload", paths)
    seen = masks.masked(payload[:most], rests, encoding) if is_json else None if rests else payload[:most]
    headers = headers and masks.masked(headers[:most], masks.paths_under("headers", paths), encoding)
    return Panel(Contents(headers, seen, is_json, len(payload) > most, seen != payload[:most], encoding))


def _download(visit: Visit, id: int, contents: Contents) -> Response:
    if contents.payload is None:
        return visit.refuse(403, "Refused", WITHHELD)
    if contents.is_cut:
        return visit.refuse(400, "Too large", "The payload is larger than 1 MiB. Use the command line with --payload.")
    name = f"message-{id}{'-masked' * contents.is_masked}.{'json' if contents.is_json else 'bin'}"
    # Never a type that a browser would run.
    headers = {"Content-Disposition": f'attachment; filename="{name}"'}
    return Response(contents.payload, media_type="application/octet-stream", headers=headers)


def _texts(contents: Contents, way: str | None) -> dict[str, str]:
    def readable(text: bytes) -> str:
        return "\n".join(map(shown, masks.indented(text).decode(contents.encoding, errors="replace").split("\n")))

    payload = contents.payload
    show = readable if contents.is_json and way == "text" else hex_dump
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
    lines = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(
        f"{at:06x}  {line.hex(' '):47}  {''.join(chr(byte) if 32 <= byte < 127 else '.' for byte in line)}"
        for at, line in lines
    )
