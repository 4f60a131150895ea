"""Reads a report's lines, and groups them by call site."""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import groupby, takewhile
from textwrap import fill
from typing import Any, Final

from relay.errors import UsageError

FILE: Final = "OUTBOX_RELAY_REPORT"
FAIL: Final = "OUTBOX_RELAY_REPORT_FAIL"

OUTCOMES: Final = {
    "after_commit": "a crash just after the commit loses the task",
    "no_transaction": "the task does not commit together with any data",
    "rolled_back": "the outbox drops the task, and plain Celery sends it",
    "in_transaction": "protected",
}
CHANGES: Final = {
    "after_commit": "Move the call before the commit.",
    "no_transaction": "If the task belongs to a change of data, put both into one transaction.",
    "rolled_back": "If the task must run in spite of the rollback, give it outbox=False.",
    "callback": "Once the outbox is on, call the task directly in the transaction, without on_commit.",
    "callback_not_run": "If this callback sends a task, call the task without on_commit once the outbox is on. "
    "The test did not run the callback.",
    "callback_at_once": "Put the change of data and the call into one transaction.atomic(). "
    "Once the outbox is on, remove on_commit.",
    "unbound": "The call has several transactions, or none in its own thread. Choose one with relay.celery.bind.",
    "other_database": "The transaction is on another database, so the outbox refuses the call. "
    "Set outbox_database to its alias, bind that alias, or use on_commit.",
    "opted_out": "The task goes straight to the broker. To protect it, remove outbox=False or connection=.",
}
"""The change to make, by a line's `reason`, or else by its outcome."""

Line = dict[str, Any]
_GROUPED_BY: Final = ("outcome", "reason", "site", "task", "callback", "accepted")


def outcomes_in(names: str) -> set[str]:
    """Parse a comma-separated list of outcomes. Raises `UsageError` for an unknown name."""
    outcomes = set(names.replace(",", " ").split())
    if unknown := outcomes - OUTCOMES.keys():
        raise UsageError(f"{FAIL} or --fail: expected some of {', '.join(OUTCOMES)}, got {', '.join(sorted(unknown))}")
    return outcomes


def read(path: str, offset: int = 0) -> Iterator[Line]:
    """Yield the lines of a report, starting at a byte offset. Raises `UsageError` for a malformed line."""
    with open(path, "rb") as file:
        file.seek(offset)
        for number, raw in enumerate(file, 1):
            try:
                line = json.loads(raw)
                is_valid = line["outcome"] in OUTCOMES and line["site"] and line["task"]
            except ValueError, TypeError, KeyError:
                line = {}
                is_valid = False
            if is_valid:
                yield line
            elif raw.endswith(b"\n") or not raw.startswith(b"{"):  # A process may be writing the last line.
                raise UsageError(f"{path}, line {number}: expected a line of a send report")


def by_site(lines: Iterable[Line]) -> list[Line]:
    """Return each distinct line with its `count`, its `callers` and its `change`, the most urgent first."""
    groups: dict[tuple[Any, ...], Counter[tuple[str, ...]]] = defaultdict(Counter)
    stacks_by_site: dict[str, set[tuple[str, ...]]] = defaultdict(set)
    for line in lines:
        stack = tuple(line.get("callers") or ())
        groups[tuple(line.get(name) for name in _GROUPED_BY)][stack] += 1
        stacks_by_site[line["site"]].add(stack)
    sites = []
    for key, stacks in groups.items():
        site: Line = dict(zip(_GROUPED_BY, key, strict=True), count=stacks.total())
        site["change"] = CHANGES.get(site["reason"] or site["outcome"])
        site["callers"] = _callers(stacks, stacks_by_site[site["site"]])
        sites.append(site)
    return sorted(sites, key=lambda site: ([*OUTCOMES].index(site["outcome"]), site["change"] or "", site["site"]))


def _callers(stacks: Counter[tuple[str, ...]], site_stacks: set[tuple[str, ...]]) -> list[Line]:
    """Count the stacks by their first two lines after the shared prefix, which belongs to a common wrapper."""
    common_lines = takewhile(lambda lines: len({*lines}) == 1, zip(*site_stacks, strict=False))
    shared_depth = len([*common_lines]) if len(site_stacks) > 1 else 0
    counts: Counter[tuple[str, ...]] = Counter()
    for stack, count in stacks.items():
        counts[stack[shared_depth : shared_depth + 2] or stack[-1:]] += count
    return [{"lines": [*lines], "count": count} for lines, count in sorted(counts.items()) if lines]


def failures(sites: list[Line], forbidden: Collection[str]) -> int:
    return sum(site["count"] for site in sites if site["outcome"] in forbidden and not site["accepted"])


def text(sites: list[Line], forbidden: Collection[str]) -> str:
    if not sites:
        return "No send was recorded. The report cannot see a call that a test replaces with a mock, so try staging."
    protected = sum(site["count"] for site in sites if site["outcome"] == "in_transaction")
    lines = [f"With the outbox on, {protected} of {sum(site['count'] for site in sites)} sends commit with their data."]
    for (outcome, change), group in groupby(sites, lambda site: (site["outcome"], site["change"])):
        lines += ["", f"{outcome}: {OUTCOMES[outcome]}"]
        for site in group:
            notes = f"  (on_commit at {site['callback']})" if site["callback"] not in (None, site["site"]) else ""
            if site["accepted"]:
                notes += "  (accepted)"
            lines.append(f"  {site['site']}  {site['task']}  {site['count']}x{notes}")
            lines += [f"      from {' < '.join(caller['lines'])}  {caller['count']}x" for caller in site["callers"]]
        if change:
            lines.append(fill(change, 110, initial_indent="  Change: ", subsequent_indent="  "))
    if count := failures(sites, forbidden):
        lines += ["", f"FAILED. Sends with the outcome {' or '.join(sorted(forbidden))}: {count}."]
    return "\n".join(lines)
