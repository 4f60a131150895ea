"""Drafts the time zone of a table's `timestamp without time zone` columns."""

from collections.abc import Iterable

from relay.adopt.inventory.sample import condition
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.fragments import LOCAL
from relay.adopt.libraries.custom_table.vocabulary import CREATED_AT, plain
from relay.adopt.planning.drafts.draft import Draft


def draft_time_zone(draft: Draft) -> None:
    """Draft `time_zone` if a setting needs it. It gets a question only if it decides when a row is due."""
    keys = draft.keys
    local_columns = [column for column in draft.definition.columns.values() if column.type == LOCAL]
    due_columns = draft.columns_in([keys.get("run_at"), keys.get("locked_until")])
    changed_names = list(keys["done"]) if isinstance(keys.get("done"), dict) else []
    used_columns = [*due_columns, *draft.columns_in([keys.get("created_at"), changed_names])]
    draft.guesses.pop("time_zone", None)
    if not any(column.type == LOCAL for column in used_columns):
        return
    created = _local_creation_time(draft)
    recent_zones = _recent_zones(draft, created)
    # A local-time default is only weak evidence, because an ORM may bypass it: Prisma's client writes UTC itself.
    is_local = any("now()" in (column.default or "") and not _defaults_to_utc(column) for column in local_columns)
    likely_zone = draft.sample.time_zone if is_local else "UTC"
    keys.setdefault("time_zone", recent_zones[0] if recent_zones else likely_zone)
    reference = None
    if created and (keys["time_zone"] in recent_zones or _defaults_to_utc(created)):
        reference = created
    for column in due_columns:
        if column.type == LOCAL and not (_defaults_to_utc(column) or _has_same_zone(draft, column, reference)):
            draft.hint(
                "time_zone",
                f"Does your application write {column.name} in the time zone {keys['time_zone']}? If not, rows move "
                "hours early or late.",
            )


def zone_in_rows(draft: Draft, columns: Iterable[Column]) -> str | None:
    """Return the zone of the local times among `columns`, as the newest rows show it; None if they do not."""
    created = _local_creation_time(draft)
    local_columns = [column for column in columns if column.type == LOCAL]
    if local_columns and all(column == created or _has_same_zone(draft, column, created) for column in local_columns):
        return next(iter(_recent_zones(draft, created)), None)
    return None


def _local_creation_time(draft: Draft) -> Column | None:
    columns = draft.definition.columns.values()
    return next((column for column in columns if column.type == LOCAL and plain(column.name) in CREATED_AT), None)


def _recent_zones(draft: Draft, created: Column | None) -> list[str]:
    """Return the likely zones in which the newest creation time is only minutes old."""
    if created is None:
        return []
    return [zone for zone in ("UTC", draft.sample.time_zone) if draft.sample.is_recent(created, zone)]


def _defaults_to_utc(column: Column) -> bool:
    return "utc" in (column.default or "").lower()


def _has_same_zone(draft: Draft, column: Column, created: Column | None) -> bool:
    """Return whether a column is evidently written in the same time zone as the creation time `created`."""
    if created is None:
        return False
    # If PostgreSQL fills the creation time, that time says nothing about the application's zone unless the rows agree.
    if created.default is None:
        return True
    has_near_times = draft.sample.has_rows(condition("is_near", column, created))
    return has_near_times and not draft.sample.has_rows(condition("is_long_before", column, created))
