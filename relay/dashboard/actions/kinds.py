"""The kinds of operator action: how each one counts its targets, and which code of its command it runs.

Counting also decides what the action may touch: the ids found if the count is exact, else whatever matches the filter
and existed at the time of the count. Each action can be run again from its beginning, so resuming needs no position.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import UUID

from relay.admin import dead, holds, keys, messages, pause, running, schedules
from relay.adopt.cutover import head_start, steps
from relay.adopt.cutover.share import after_share_change
from relay.adopt.cutover.status import count_messages
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.dashboard import lists, search
from relay.dashboard.queries import BoundedDatabase
from relay.database.connection import Database
from relay.errors import UsageError
from sinks.quantities import ambiguity, parse_duration

MAX_COUNT: Final = 10_000
"""The maximum number of targets that are counted exactly. Beyond it, an action on messages selects by filter instead of
by id, and an action on keys is limited to this many keys."""
KEYS_AT_ONCE: Final = 1000

Selection = dict[str, Any]
"""The targets of an operator action, as ids or as a filter. Fixed when they are counted, and stored as JSON."""
Batches = Iterator[Mapping[str, Any]]
"""Yields the number of targets with each outcome, for each committed batch. The key `followed` lists requeued messages,
whose delivery the action's page tracks."""


class Count(NamedTuple):
    target_count: int
    is_exact: bool
    selection: Selection


class Request(NamedTuple):
    """What an action needs besides its targets: the operator's reason, and the configured adoptions by name."""

    reason: str | None
    adoptions: Mapping[str, AdoptionSettings]
    report: Callable[[Mapping[str, int]], bool]
    """Stores progress, for work that cannot yield its batches. Returns False if the action was stopped."""


@dataclass(frozen=True)
class ActionKind:
    """One kind of operator action, such as requeue or pause: its texts, and the functions that count its targets and
    change them."""

    title: str
    command: str
    """The `relay` command that does the same, such as `relay dead requeue`. The audit log records this name."""
    effect: str
    noun: str
    page: str
    """The path of the page that lists the action's targets."""
    filters: tuple[str, ...]
    count: Callable[[BoundedDatabase, Mapping[str, str]], Count]
    run: Callable[[Database, Selection, Request], Batches]
    destroys: bool = False
    """True if the action cannot be undone, and therefore always needs a confirmation."""
    needs_reason: bool = False


def _count(database: BoundedDatabase, name: str, params: Mapping[str, Any], column: str) -> tuple[int, bool, list[Any]]:
    page = lists.search(database, name, params, None, rows=MAX_COUNT + 1)
    is_exact = page.next is None and len(page.rows) <= MAX_COUNT
    return len(page.rows), is_exact, [row[column] for row in page.rows]


def _parse_selected_ids(text: str) -> tuple[int, bool, list[int]]:
    ids = sorted(set(map(lists.number, text.split(","))))
    return len(ids), True, ids


def _count_dead(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    params = lists.dead_filter(form)
    if "id" in form:
        target_count, is_exact, ids = _parse_selected_ids(form["id"])
    else:
        target_count, is_exact, ids = _count(database, "dead", params, "id")
    # Limit the selection by time instead of by id, because an old message can die later, and a requeued message can die
    # again.
    until = dead.resolve_time(database, timedelta())
    return Count(target_count, is_exact, {**params, "ids": ids if is_exact else None, "until": until})


def _count_requeue(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    """Count as `dead.Filters.for_requeue` selects: expired messages only on request, or by id."""
    return _count_dead(database, form if "id" in form else {"expired": "no", **form})


def _count_live(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    params = lists.live_filter(form)
    last_id = messages.written_by_now(database, messages.Filters()).last
    if "id" in form:
        target_count, is_exact, ids = _parse_selected_ids(form["id"])
    else:
        target_count, is_exact, ids = _count(database, "messages", params, "id")
    del params["index"]
    return Count(
        target_count, is_exact, {**params, "ids": ids if is_exact else None, "last": None if is_exact else last_id}
    )


def _count_scheduled(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    if form.get("state") not in ("later", "retrying"):
        raise UsageError("expected the state later or retrying: other messages do not wait for a time")
    return _count_live(database, form)


def _count_jobs(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    try:
        filters = messages.Filters(message_ids=[UUID(form.get("message_id", ""))], sink=_sink(form))
    except ValueError:
        raise UsageError("expected the message_id of a running job") from None
    jobs = [(job.relay, job.number) for job in running.listed(database, filters)]
    return Count(len(jobs), True, {"jobs": jobs})


def _count_keys(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    """Select and count the blocked keys of the `sink` in `form`, or only the one with its `digest`. The selection
    lists at most `MAX_COUNT` keys. It is never a filter, which could not exclude keys that are blocked later."""
    sink = _sink(form)
    if "digest" not in form:
        digests = _count(database, "keys", {"sink": sink, "everything": False, "most_waiting": 0}, "digest")[2]
    elif re.fullmatch("[0-9a-f]{64}", form["digest"]):
        digests = [form["digest"]]
    else:
        raise UsageError("expected the digest of a key, 64 hexadecimal digits")
    digests = digests[:MAX_COUNT]
    return Count(len(digests), True, {"sink": sink, "digests": digests})


def _count_sink(_: BoundedDatabase, form: Mapping[str, str]) -> Count:
    return Count(1, True, {"sink": _sink(form)})


def _count_schedule(_: BoundedDatabase, form: Mapping[str, str]) -> Count:
    return Count(1, True, {"schedule": form.get("schedule", "")})


def _count_hold(_: BoundedDatabase, form: Mapping[str, str]) -> Count:
    return Count(1, True, {"ids": [lists.number(form.get("hold", ""))]})


def _count_new_hold(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    if not form.keys() & {"kind", "key", "header"}:
        raise UsageError("expected a kind, a key or a header, got none. To stop a whole sink, pause it")
    selection: Selection = {name: form.get(name) for name in ("sink", "kind", "key")}
    if selection["sink"] not in (
        None,
        *(sink["name"] for sink in database.rows(statement("dashboard/dashboard/sinks"))),
    ):
        raise UsageError("expected a sink that is configured")
    terms = search.read_terms(form.get("header", ""))
    if "header" in form and terms.header is None:
        raise UsageError("expected the header as NAME=VALUE")
    try:
        seconds = parse_duration(form["for"]) if "for" in form else None
    except ValueError as error:
        raise UsageError(f"for: expected {error}") from None
    if ambiguity_text := ambiguity(form.get("for")):
        raise UsageError(f"for: {ambiguity_text}")
    if seconds == 0:
        raise UsageError("for: expected more than 0")
    selection |= {"header": terms.header, "header_values": terms.header_values}
    return Count(1, True, {"filters": selection, "seconds": seconds, "since": dead.resolve_time(database, timedelta())})


def _count_cutover(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    state = steps.read_state(database, form.get("adoption", ""))
    if state is None or state.finished_at:
        raise UsageError("expected the adoption of a cut-over that is running")
    return Count(1, True, {"adoption": form["adoption"], "share": 0})


def _count_share(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    if not (share := re.fullmatch(r"\s*(100|[0-9]{1,2})\s*%?\s*", form.get("share", ""))):
        raise UsageError("expected a rollout percentage, which is a whole number from 0 to 100")
    return Count(1, True, _count_cutover(database, form).selection | {"share": int(share[1])})


def _count_rollback(database: BoundedDatabase, form: Mapping[str, str]) -> Count:
    ((is_allowed, role),) = database.query(statement("dashboard/dashboard/may_roll_back"))
    if not is_allowed:
        raise UsageError(
            "Nothing was changed. A rollback writes to the jobs table, so it needs the privileges of a relay: "
            f"grant relay_worker to {role}. Without them, pause the cut-over here, and run relay cutover rollback"
        )
    return _count_cutover(database, form)


def _sink(form: Mapping[str, str]) -> str:
    if "sink" not in form:
        raise UsageError("expected a sink")
    return form["sink"]


def _requeue(database: Database, selection: Selection, _: Request) -> Batches:
    filters = dead.Filters(**selection)
    for page in dead.pages(database, filters):
        batch = dead.requeue(database, [message.id for message in page], keep_expiry=filters.expired is False)
        skipped_counts = {"duplicate": batch.duplicates, "locked": batch.locked}
        yield {"changed": len(batch.ids), **skipped_counts, "followed": batch.messages}


def _discard(database: Database, selection: Selection, _: Request) -> Batches:
    for page in dead.pages(database, dead.Filters(**selection)):
        batch = dead.discard(database, [message.id for message in page])
        yield {"changed": len(batch.ids), "still_blocked": len(batch.blocked)}


def _change(operation: messages.Operation, database: Database, selection: Selection, _: Request) -> Batches:
    filters = messages.Filters(**{name: value for name, value in selection.items() if value is not None})
    for outcomes in messages.change(database, filters, operation):
        yield {str(outcome): target_count for outcome, target_count in outcomes.items()}


def _stop_jobs(database: Database, selection: Selection, _: Request) -> Batches:
    for relay, number in selection["jobs"]:
        yield {"changed" if running.cancel(database, relay, number) else "ended": 1}


def _release_keys(database: Database, selection: Selection, _: Request) -> Batches:
    digests = [bytes.fromhex(digest) for digest in selection["digests"]]
    for start in range(0, len(digests), KEYS_AT_ONCE):
        batch = digests[start : start + KEYS_AT_ONCE]
        yield {"changed": len(keys.release(database, sink=selection["sink"], keys=None, digests=batch))}


def _pause(database: Database, selection: Selection, request: Request) -> Batches:
    yield {"changed": int(pause.pause(database, selection["sink"], request.reason or ""))}


def _resume(database: Database, selection: Selection, _: Request) -> Batches:
    previous_pause = pause.resume(database, selection["sink"])
    yield {"changed": int(previous_pause is not None and previous_pause[0] is not None)}


def _pause_schedule(database: Database, selection: Selection, request: Request) -> Batches:
    schedules.pause(database, selection["schedule"], request.reason or "")
    yield {"changed": 1}


def _resume_schedule(database: Database, selection: Selection, _: Request) -> Batches:
    yield {"changed": int(schedules.resume(database, selection["schedule"]) is not None)}


def _run_schedule(database: Database, selection: Selection, _: Request) -> Batches:
    yield {"changed" if schedules.run_now(database, selection["schedule"]).message_id else "not_written": 1}


def _hold(database: Database, selection: Selection, request: Request) -> Batches:
    # A resumed action may already have created its hold.
    existing_holds = database.query(
        statement("dashboard/dashboard/same_hold"),
        selection["filters"] | {"since": selection["since"], "reason": request.reason},
    )
    filters = messages.Filters(**selection["filters"])
    hold = (
        existing_holds[0][0]
        if existing_holds
        else holds.begin(database, filters, request.reason or "", selection["seconds"])
    )
    yield {"changed": int(not existing_holds)}
    for parked in holds.park(database, hold, holds.due(database, filters)[1]):
        yield {"parked": parked}


def _release_hold(database: Database, selection: Selection, _: Request) -> Batches:
    yield {"changed": len(holds.end(database, selection["ids"]))}


def _set_share(step: str, database: Database, selection: Selection, request: Request) -> Batches:
    log_entry = steps.set_share(database, selection["adoption"], selection["share"], step=step)
    yield {"changed": 1}
    # The warnings are dropped, because the page itself warns of a missing trigger.
    if adoption := request.adoptions.get(selection["adoption"]):
        after_share_change(database, adoption, log_entry, _ignore, with_head_start=selection["share"] > 0)


def _roll_back(database: Database, selection: Selection, request: Request) -> Batches:
    adoption = request.adoptions.get(selection["adoption"])
    if adoption is None or adoption.sink is None:
        raise UsageError("Nothing was changed: the dashboard's configuration does not have this adoption")

    def advance(jobs: int) -> None:
        request.report({"back": jobs})

    steps.roll_back(database, adoption, adoption.sink, on_notice=_ignore, advance=advance)
    yield {"changed": 1, "not_back": count_messages(database, adoption).waiting}
    head_start.turn_off(database, adoption, _ignore)


def _ignore(_: object) -> None:
    pass


_DEAD: Final = ("dead message", "/dead", ("id", "sink", "kind", "error", "expired"))
_LIVE: Final = ("message", "/messages", ("id", "sink", "state", "kind", "key", "error"))
_SCHEDULE: Final = ("schedule", "/", ("schedule",), _count_schedule)

KINDS: Final = {
    "requeue": ActionKind(
        "Requeue", "relay dead requeue",
        "The messages keep their id, their place in the order and their message_id. Their attempts start again. "
        "Expired messages are sent only if you select them one by one, or list only expired ones.",
        *_DEAD, _count_requeue, _requeue,
    ),
    "discard": ActionKind(
        "Discard", "relay dead discard",
        "The messages are permanently deleted. Any keys that they block stay blocked until you release them.",
        *_DEAD, _count_dead, _discard, destroys=True,
    ),
    "cancel": ActionKind(
        "Cancel", "relay messages cancel",
        "The messages are permanently deleted, except those that are being sent or that the broker may already have.",
        *_LIVE, _count_live, partial(_change, messages.CANCEL), destroys=True,
    ),
    "stop": ActionKind(
        "Stop", "relay messages cancel",
        "The job is interrupted and permanently deleted. The next job with the same key starts once it has stopped.",
        "running job", "/running", ("sink", "kind", "message_id"), _count_jobs, _stop_jobs, destroys=True,
    ),
    "send": ActionKind(
        "Send now", "relay messages now", "The messages become due now.",
        *_LIVE, _count_scheduled, partial(_change, messages.Operation(messages.set_run_at)),
    ),
    "release": ActionKind(
        "Release", "relay keys release",
        "Each key continues with its next waiting message. The dead message that blocked it is skipped: to send "
        "that one first, requeue it instead.",
        "blocked key", "/keys", ("sink", "digest", "key"), _count_keys, _release_keys, destroys=True,
    ),
    "pause": ActionKind(
        "Pause", "relay pause", "Claimed messages are still sent. All others wait until you resume the sink.",
        "sink", "/", ("sink",), _count_sink, _pause, needs_reason=True,
    ),
    "resume": ActionKind(
        "Resume", "relay resume", "Relays resume delivering messages to the sink.",
        "sink", "/", ("sink",), _count_sink, _resume,
    ),
    "pause_schedule": ActionKind(
        "Pause", "relay schedules pause", "The schedule does not run until you resume it.",
        *_SCHEDULE, _pause_schedule, needs_reason=True,
    ),
    "resume_schedule": ActionKind(
        "Resume", "relay schedules resume", "The schedule resumes. Runs that were missed while paused are skipped.",
        *_SCHEDULE, _resume_schedule,
    ),
    "run_schedule": ActionKind(
        "Run", "relay schedules run", "The schedule runs once now. Its next scheduled run does not change.",
        *_SCHEDULE, _run_schedule,
    ),
    "hold": ActionKind(
        "Create", "relay hold",
        "Current and future messages that match all filters are held. Claimed messages are still sent.",
        "hold", "/keys", ("sink", "kind", "key", "header", "for"), _count_new_hold, _hold, needs_reason=True,
    ),
    "end": ActionKind(
        "End", "relay release-hold", "The held messages are sent in order, unless another hold matches them.",
        "hold", "/keys", ("hold",), _count_hold, _release_hold,
    ),
    "set": ActionKind(
        "Set the rollout percentage of", "relay cutover set",
        "Relays take this percentage of the jobs. This ends a ramp.",
        "cut-over", "/cutovers", ("adoption", "share"), _count_share, partial(_set_share, "set"),
    ),
    "pause_cutover": ActionKind(
        "Pause", "relay cutover pause",
        "Relays take no more jobs. Those that have moved are still sent. This ends a ramp.",
        "cut-over", "/cutovers", ("adoption",), _count_cutover, partial(_set_share, "pause"),
    ),
    "rollback": ActionKind(
        "Roll back", "relay cutover rollback",
        "Relays take no more jobs, and those in the outbox return to the jobs table. The rollback first waits for "
        "active claims, and delivery to the sink stops until it is done. Jobs that are already in the broker stay "
        "there. This ends a ramp.",
        "cut-over", "/cutovers", ("adoption",), _count_rollback, _roll_back, destroys=True,
    ),
}  # fmt: skip
"""The kinds of operator action by name. The name is also the first word of the phrase that confirms the action."""

OUTCOME_LABELS: Final = {
    "changed": "done",
    "back": "jobs went back to the jobs table",
    "not_back": "stay in the outbox, and are sent: the broker may have them, or the table refuses them",
    "not_written": "not written: its dedupe_key is in use, or no route matches its kind",
    "parked": "due messages are held",
    "duplicate": "stayed dead: a pending message has the same dedupe_key",
    "locked": "stayed dead: another transaction has locked them",
    "still_blocked": "keys are still blocked",
    "too_late": "too late: claimed, sent, or locked by another transaction",
    "ended": "too late: the run has ended",
    "in_doubt": "stayed: the broker may have them already",
}
