"""The steps of an action: count, confirm, watch, stop, resume. Each step leads to the action's own page."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from starlette.responses import RedirectResponse, Response

from relay.admin.dead import RequeuedMessage
from relay.admin.requeue_outcome import requeue_outcome
from relay.basics.statements import statement
from relay.dashboard import lists, search
from relay.dashboard.actions.kinds import KINDS, MAX_COUNT, OUTCOME_LABELS
from relay.dashboard.actions.runner import CONFIRMATION_TIMEOUT_S, ActionRunner, read_actions
from relay.dashboard.causes import blocking_dead
from relay.dashboard.queries import BoundedDatabase, Panel, Row
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import tables_panel
from relay.errors import UsageError
from relay.runtime.terminal import cut, one_line

MAX_REASON_LENGTH = 500


def listed(visit: Visit) -> Response:
    after = visit.params.get("after")
    actions = visit.panel(lambda database: read_actions(database, after=after, rows=lists.ROWS), primary=True)
    return visit.render("actions", actions=actions, rows=lists.ROWS)


def show(visit: Visit, problem: str | None = None) -> Response:
    panel = visit.panel(lambda database: read_actions(database, id=_id(visit)), primary=True)
    if panel.value == []:
        return visit.refuse(404, "No such action", "Actions are kept for 30 days, unconfirmed ones for a day.")
    action = panel.value[0] if panel.value else None
    discarded_ids = action["filter"].get("id") if action and action["name"] == "discard" else None
    blocks = blocking_dead(visit, list(map(lists.number, discarded_ids.split(",")))) if discarded_ids else {}
    requeued: Panel[dict[str, Any]] = Panel()
    if action and action["followed"] and action["state"] != "running":
        requeued = visit.site.operator_reader().panel(partial(_requeued, visit, action))
    tables: Panel[list[str]] = Panel()
    if action and action["kind"].page == "/messages":
        tables = tables_panel(visit, action["filter"].get("sink"))
    return visit.render(
        "action",
        400 if problem else 200,
        live=False,
        id=_id(visit),
        found=Panel(action, panel.problem),
        phrase=_phrase(action) if action else None,
        problem=problem,
        fates=OUTCOME_LABELS,
        most=MAX_COUNT,
        requeued=requeued,
        blocks=blocks,
        tables=tables,
    )


def count(visit: Visit) -> Response:
    """Count an action's targets and ask for a confirmation. With the parameter `now`, an action on one message
    that the form names is done at once, unless it cannot be undone."""
    form = visit.params
    name = form.get("action", "")
    if name not in KINDS:
        raise UsageError(f"expected one of these actions: {', '.join(KINDS)}")
    params = {key: form[key] for key in KINDS[name].filters if key in form}
    if "now" in form and "id" not in params:
        # Without an id, the action would apply to every message that matches the filter.
        raise UsageError("Nothing was changed. Select at least one message.")
    header = search.read_terms(params.get("header", "")).header
    refusal = search.header_refusal(header, visit.person.payloads, visit.site.config.masks) if header else None
    if refusal:
        raise UsageError(f"Nothing was changed: {refusal}.")
    with _operator_connection(visit) as (database, runner):
        target_count, is_exact, selection = KINDS[name].count(database, params)
        texts = {"filter": json.dumps(params, ensure_ascii=False), "chosen": json.dumps(selection, ensure_ascii=False)}
        metadata = {"name": name, "counted": target_count, "is_exact": is_exact, "person": visit.person.name}
        ((action,),) = database.query(statement("dashboard/dashboard/propose_action"), texts | metadata)
        if "now" in form and target_count == 1 and not KINDS[name].destroys:
            _start(database, runner, action, visit.person.name, None)
    return _to_page(visit, action)


def confirm(visit: Visit) -> Response:
    action = _id(visit)
    person = visit.person.name
    reason = one_line(cut(visit.params.get("reason", ""), MAX_REASON_LENGTH)) or None
    problem = None
    with _operator_connection(visit) as (database, runner):
        if actions := read_actions(database, id=action):
            problem = _confirmation_problem(actions[0], person, visit.params.get("phrase", ""), reason)
            if not problem:
                _start(database, runner, action, person, reason)
    return show(visit, problem) if problem else _to_page(visit, action)


def stop(visit: Visit) -> Response:
    params = {"id": _id(visit), "runner": None, "finished": False, "error": f"Stopped by {visit.person.name}."}
    with _operator_connection(visit) as (database, _):
        database.query(statement("dashboard/dashboard/end_action"), params)
    return _to_page(visit, _id(visit))


def resume(visit: Visit) -> Response:
    with _operator_connection(visit) as (database, runner):
        runner.start(database, _id(visit), visit.person.name)
    return _to_page(visit, _id(visit))


def _start(database: BoundedDatabase, runner: ActionRunner, action: int, person: str, reason: str | None) -> None:
    params = {"id": action, "person": person, "reason": reason, "valid": CONFIRMATION_TIMEOUT_S}
    if database.query(statement("dashboard/dashboard/confirm_action"), params):
        runner.start(database, action, person)


def _phrase(action: Row) -> str | None:
    """Return the phrase that the operator types to confirm a bulk action: its name, then its number of targets, or
    `all` if that number is not exact. Return None for an action with one target."""
    if action["is_exact"] and action["counted"] == 1:
        return None
    return f"{action['name']} {action['counted'] if action['is_exact'] else 'all'}"


def _confirmation_problem(action: Row, person: str, typed_phrase: str, reason: str | None) -> str | None:
    if action["person"] != person:
        return "Only the operator who asked for this count can confirm it."
    phrase = _phrase(action)
    if phrase and typed_phrase.lower().replace(",", "").split() != phrase.split():
        return f"Nothing was changed. Type exactly: {phrase}"
    return "Nothing was changed. Give a reason." if action["kind"].needs_reason and not reason else None


def _requeued(visit: Visit, action: Row, database: BoundedDatabase) -> dict[str, Any]:
    """Return the ids of the messages that `action` requeued and follows, and what has become of them."""
    messages_json = database.query(statement("dashboard/dashboard/followed_messages"), {"id": action["id"]})[0][0]
    messages = [
        RequeuedMessage(id, sink, UUID(message_id), datetime.fromisoformat(died_at), *flags)
        for id, sink, message_id, died_at, *flags in json.loads(messages_json)
    ]
    outcome = requeue_outcome(database, messages, action["confirmed_at"].isoformat(), visit.site.settings.sinks)
    return {"ids": [message.id for message in messages], "outcome": outcome}


@contextmanager
def _operator_connection(visit: Visit) -> Iterator[tuple[BoundedDatabase, ActionRunner]]:
    pool = visit.site.operator
    runner = visit.site.runner
    if pool is None or runner is None:
        raise UsageError("this dashboard is read-only")
    with pool.borrow() as database:
        yield database, runner


def _id(visit: Visit) -> int:
    return lists.number(visit.request.path_params["id"])


def _to_page(visit: Visit, action: int) -> Response:
    return RedirectResponse(visit.link(f"/actions/{action}"), 303)
