"""`relay adopt plan`: finds the queue libraries in a database, and lists what a cut-over of each needs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from relay.adopt import table_checks
from relay.adopt.inventory import read_inventory
from relay.adopt.library import Library
from relay.adopt.skipped import Skipped
from relay.config.adoptions import AdoptionSettings, AdoptKeys, usable_adoption
from relay.config.registry import load_library
from relay.config.sources import Sources
from relay.config.validation import fields_of
from relay.database.connection import Database
from relay.errors import ActionRequired, ConfigError
from relay.statements import statement

NO_HEAD_START: Final = (
    "This library allows no head start: beside idle native workers far fewer jobs move than the share says. "
    "relay cutover status shows the measured share."
)

JOB_SINKS: Final = ("sidekiq", "celery")
"""The sink types whose jobs name their own queue, so that one sink can serve all jobs of an application."""


@dataclass
class Plan:
    """The configuration, grants and commands for the cut-over of one queue. The field names are JSON keys."""

    name: str
    """The name of the adoption and the cut-over, and of the sink if that is new."""
    library: str
    title: str
    table: str
    configuration: str
    """The TOML to add to relay.toml."""
    grants: list[str]
    """The GRANT statements to run."""
    changes: list[str]
    """Sentences on what changes for the application once its jobs move."""
    commands: list[str]
    version: str | None = None
    """The version of the library's schema; None if it is unknown."""
    waiting: int | None = None
    """The number of due and scheduled jobs; None if there is a `problem`."""
    queues: list[str] = field(default_factory=list)
    skipped: list[Skipped] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    existing: list[str] = field(default_factory=list)
    """Sentences on the parts of the present configuration that the plan uses."""
    problem: str | None = None
    """The reason why the queue's jobs could not be read; None if they could."""


def make_plans(database: Database, libraries: Sequence[str], existing: Sources) -> list[Plan]:
    """Return a cut-over plan for each installation found in the database.

    Args:
        libraries: names, such as "oban".
        existing: the present configuration. A plan uses its sinks and adoptions, and adds only what is missing.
    """
    taken = {name for section in ("sinks", "adopt") for name in existing.at(section) or ()}
    tables = {(schema, name) for schema, name in database.query(statement("adopt/table_checks/tables"))}
    plans: list[Plan] = []
    for library in libraries:
        found: type[Library] = load_library(library)
        for keys in found.discover(tables):
            adoption = _adoption(library, found, keys, taken)
            with database.transaction() as conn:
                wrong = adoption.at.check(table_checks.adapt(conn, adoption.at))
            # A table with the right name but other columns, outside the default schema, is usually unrelated.
            if not wrong or "schema" not in keys or len(libraries) == 1:
                plans.append(_plan(database, _configured(database, existing, adoption) or adoption, keys, existing))
                taken.add(adoption.name)
    return plans


def _adoption(library: str, found: type[Library], keys: Mapping[str, Any], taken: set[str]) -> AdoptionSettings:
    stem = re.sub(r"[^a-z0-9_-]", "_", "-".join([library, *map(str, keys.values())]).lower())[:55]
    name = next(one for one in (stem, *(f"{stem}-{n + 2}" for n in range(len(taken)))) if one not in taken)
    common = {key: value for key, value in keys.items() if key in fields_of(AdoptKeys)}
    options = found.Options.model_validate({key: value for key, value in keys.items() if key not in common})
    at = found.at(common.get("schema"), common.get("table"), found.suggested_sink["type"], options)
    return AdoptionSettings(**common, library=library, sink=name, name=name, options=options, at=at)


def _configured(database: Database, existing: Sources, found: AdoptionSettings) -> AdoptionSettings | None:
    """Return the first valid adoption of the configuration that has the same table as `found`."""
    for name in existing.at("adopt") or ():
        with suppress(ConfigError):
            adoption = usable_adoption(existing.copy(), name)
            if type(adoption.at) is type(found.at) and adoption.at.table == found.at.table:
                with database.transaction() as conn:
                    table_checks.adapt(conn, adoption.at)
                return adoption
    return None


def _plan(database: Database, adoption: AdoptionSettings, keys: Mapping[str, Any], existing: Sources) -> Plan:
    library: Library = adoption.at
    name = adoption.name
    with database.transaction() as conn:
        grants = [text for text, _ in table_checks.grants(conn, library)]
    plan = Plan(
        name, adoption.library, library.title, ".".join(library.table), "",
        [*grants, "grant pg_read_all_stats to relay_worker;"],
        [*library.changes, *([] if library.time_column() else [NO_HEAD_START])], list(_commands(name)),
    )  # fmt: skip
    try:
        inventory = read_inventory(database, adoption, None)
    except ActionRequired as error:
        plan.problem = str(error)
    else:
        plan.version, plan.skipped, plan.unknown = inventory.version, inventory.problems, inventory.unknown
        plan.waiting = sum(count.due + count.scheduled for count in inventory.counts)
        plan.queues = sorted({count.queue for count in inventory.counts if count.queue is not None})
    if existing.at("adopt", name) is not None:
        plan.existing.append(f"[adopt.{name}] adopts this table already.")
        if adoption.cutover is None:
            needs = "" if adoption.sink else ", which needs a sink there"
            plan.existing.append(f"It moves all jobs at once, with no rollback, until you add the cut-over{needs}.")
            plan.configuration = _table(f"cutover.{name}", {})
        return plan
    sink = _use_sink(plan, existing, library.suggested_sink)
    # A move would lose the value of an unknown column, so suggest skipping the jobs that have one.
    stay_if = {"stay_if": columns} if (columns := table_checks.unknown_columns(adoption)) else {}
    sections = [
        *([] if sink else [_table(f"sinks.{name}", {**library.suggested_sink, "url": _redis_url(existing)})]),
        _table(f"adopt.{name}", {"library": adoption.library, **keys, "sink": sink or name, **stay_if}),
        _table(f"cutover.{name}", {}),
    ]
    plan.configuration = "\n".join(sections)
    return plan


def _use_sink(plan: Plan, existing: Sources, suggested: Mapping[str, Any]) -> str | None:
    """Return the configured sink that is closest to the `suggested` keys, and say so in `plan`; None if none fits."""
    fitting: dict[str, list[str]] = {}
    for name, keys in _sinks(existing):
        is_celery = keys.get("type") in ("rabbitmq", "sqs") and keys.get("envelope") == "celery"
        own = {**keys, "type": "celery"} if is_celery else keys
        # By their text, as the environment gives numbers as text.
        other = [key for key, value in suggested.items() if str(own.get(key)).lower() != str(value)]
        # A stream of another name has consumers that expect other messages.
        if "type" not in other and (suggested["type"] in JOB_SINKS or not other):
            fitting[name] = other
    if not fitting:
        return None
    best = min(fitting, key=lambda name: len(fitting[name]))
    others = ", ".join(name for name in fitting if name != best)
    plan.existing.append(f"The jobs go to [sinks.{best}]." + (f" These sinks fit too: {others}." if others else ""))
    plan.existing += [
        f"To treat moved jobs as this library does, set {key} = {json.dumps(suggested[key])} in [sinks.{best}]. "
        "That also applies to the sink's other jobs; if they need another value, add a second sink."
        for key in fitting[best]
    ]
    return best


def _redis_url(existing: Sources) -> str:
    """Return the URL of a configured Redis as it is written, unless it contains a secret; else a variable to set."""
    for name, keys in _sinks(existing):
        url = str(keys.get("url"))
        is_public = re.fullmatch(r"\$\{[^:}]+\}|rediss?://[^@?]+", url) and not existing.variable(
            ("sinks", name, "url")
        )
        if keys.get("type") in (*JOB_SINKS, "redis-stream", "bullmq") and is_public:
            return url
    return "${REDIS_URL}"


def _sinks(existing: Sources) -> list[tuple[str, dict[str, Any]]]:
    return [(name, keys) for name, keys in (existing.copy().at("sinks") or {}).items() if isinstance(keys, dict)]


def _table(name: str, keys: Mapping[str, Any]) -> str:
    # JSON writes strings, numbers, booleans and lists of them as TOML does.
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in keys.items()]
    return f"[{name}]\n{''.join(lines)}"


def _commands(name: str) -> Iterator[str]:
    yield from ("relay migrate", "relay apply", f"relay cutover start {name}", "relay run")
    yield from (f"relay cutover set {name} 10", f"relay cutover status {name}", f"relay cutover set {name} 100")
    yield from (f"relay verify {name}", f"relay cutover finish {name}")
