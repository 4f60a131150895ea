"""Finds what a migration of the application has broken in a cut-over: its keys, its triggers, or its reserved jobs.

The head start's trigger hides its own errors, so that no insert fails. Without these checks, a trigger that does not
fit its table would only show as a low share.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from relay.adopt import table_checks
from relay.adopt.cutover import head_start, shadow, stranded
from relay.adopt.cutover.stranded import Fault
from relay.adopt.library import Library
from relay.adopt.sql_text import code_tokens, name_of, names_in
from relay.config.adoptions import AdoptionSettings, usable_adoption
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.errors import ConfigError, DatabaseUnavailable, RelayError
from relay.statements import statement


def problem_lines(database: Database, settings: BaseSettings, sinks: Collection[str] = ()) -> list[str]:
    """Return the lines of `relay status --check`. With `sinks`, the adoptions of other sinks are left out.

    Raises `DatabaseUnavailable` if the database cannot be reached.
    """
    adoptions = {}
    for name in settings.sources.at("adopt") or ():
        # Relays report an adoption that is invalid.
        with suppress(ConfigError):
            adoptions[name] = usable_adoption(settings.sources, name)
    try:
        return [
            f'cut-over "{name}": {fault.text()}'
            for name, fault in find_all(database, adoptions)
            if not sinks or name not in adoptions or adoptions[name].sink in sinks
        ]
    except DatabaseUnavailable:
        raise
    except RelayError as error:
        return [f"could not check the cut-overs: {error}"]


def find_all(database: Database, adoptions: Mapping[str, AdoptionSettings]) -> Iterator[tuple[str, Fault]]:
    """Yield the faults of all cut-overs, each with the adoption's name. `adoptions` are those that are configured."""
    for name in stranded.adoptions_with_jobs(database):
        yield from ((name, fault) for fault in stranded.find(database, name, adoptions.get(name)))
    for name, share, has_shadow in database.query(statement("adopt/cutover/faults/running")):
        if name in adoptions:
            yield from ((name, fault) for fault in of_table(database, adoptions[name], share, has_shadow=has_shadow))
        elif share:
            yield from ((name, fault) for fault in _of_reported_table(database, name, share))


def of_table(database: Database, adoption: AdoptionSettings, share: int, *, has_shadow: bool = False) -> list[Fault]:
    """Return the faults of the native table of a running cut-over. This needs no privilege on that table."""
    name, table = adoption.name, ".".join(adoption.at.table)
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/begin"))
        if wrong := table_checks.problems(conn, adoption.at, adoption.stay_if, may_be_hidden=True):
            cause = f"{'; '.join(wrong)}; correct [adopt.{name}], restart the relays, and run"
            return [Fault("adoption_unfit", cause, _set(name, share))]
        wanted = head_start.trigger_of(conn, adoption) if share and adoption.head_start else None
    if has_shadow and not shadow.has_trigger(database, adoption):
        cause = f"{table} has lost the trigger for shadow copies, so no job is copied; run"
        return [Fault("cutover_trigger_lost", cause, f"relay cutover shadow {name}")]
    if not (share and adoption.head_start):
        return []
    asked = head_start.names(adoption)
    found = database.query(statement("adopt/cutover/faults/trigger"), asked)
    if wanted is None:
        if not found or head_start.is_possible(adoption):
            return []
        cause = (
            f"the head start's trigger on {table} does nothing, because {adoption.at.no_head_start()}; change that, or "
            'accept a low share with head_start = "0s", and run'
        )
        return [Fault("cutover_trigger_unfit", cause, _set(name, share))]
    if not found:
        return _lost(database, asked, share)
    ((source, is_enabled, altered),) = found
    if not is_enabled:
        cause = f"the head start's trigger on {table} is disabled, so native workers take the relays' jobs; run"
        quoted = ".".join('"' + part.replace('"', '""') + '"' for part in adoption.at.table)
        return [Fault("cutover_trigger_lost", cause, f'alter table {quoted} enable trigger "{asked["trigger"]}";')]
    if why := _misfit(adoption.at, source, wanted.source, altered):
        cause = f"the head start's trigger does not fit {table}, so native workers take the relays' jobs: {why}; run"
        return [Fault("cutover_trigger_unfit", cause, _set(name, share))]
    return []


def _of_reported_table(database: Database, name: str, share: int) -> list[Fault]:
    """Return the faults that are found without the adoption's configuration, from the table that relays report."""
    asked = {"adoption": name, "trigger": f"relay_head_start_{name}"}
    for schema, table in database.query(statement("adopt/cutover/faults/reported_table"), asked):
        asked |= {"schema": schema, "table": table}
        if not database.query(statement("adopt/cutover/faults/trigger"), asked):
            return _lost(database, asked, share)
    return []


def _lost(database: Database, asked: dict[str, Any], share: int) -> list[Fault]:
    ((had_trigger, other_table),) = database.query(statement("adopt/cutover/faults/had_trigger"), asked)
    if not had_trigger:  # `set` has warned of the low share.
        return []
    where = f"stayed on {other_table}" if other_table else "was dropped"
    cause = (
        f"{asked['schema']}.{asked['table']} lacks the head start's trigger, which {where}, so native workers take "
        "the relays' jobs; run"
    )
    return [Fault("cutover_trigger_lost", cause, _set(asked["adoption"], share))]


def _misfit(library: Library, installed: str, wanted: str, altered: Collection[str]) -> str | None:
    """Return why the trigger with the source `installed` does not fit the table; None if it fits.

    Another source than `wanted` is no reason by itself, as the trigger of an older release goes on working.
    """
    if code_tokens(installed) == code_tokens(wanted):
        return None
    columns, known = set(library.installed[library.table]), names_in(installed)
    if gone := _quoted(installed) - names_in(wanted) - columns - set(library.table):
        return f"it names {', '.join(sorted(gone))}, which was renamed or dropped"
    # A trigger that reserves jobs saves every column.
    needed = columns if "own_reserved_jobs" in known else columns & _quoted(wanted)
    if new := needed - _quoted(installed):
        return f"it does not know the column {', '.join(sorted(new))}"
    if changed := columns & (known | names_in(wanted)) & set(altered):
        return f"the column {', '.join(sorted(changed))} was altered"
    return None


def _quoted(source: str) -> set[str]:
    """Return the quoted names of a trigger's source. Those that come from the catalog or from keys are all quoted."""
    return {name for token in code_tokens(source) if token.startswith('"') and (name := name_of(token))}


def _set(name: str, share: int) -> str:
    return f"relay cutover set {name} {share}"
