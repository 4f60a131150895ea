"""The settings that a bridge can do without. They decide neither which rows are sent, nor what consumers run."""

from collections.abc import Mapping
from typing import Any, Final

import psycopg

from relay.adopt.libraries.custom_table.checks import REFUSALS, TYPES, expression_type
from relay.adopt.libraries.custom_table.fragments import LOCAL
from relay.adopt.libraries.custom_table.options import Expression, TableOptions
from relay.adopt.library import Place

_DESCRIPTIVE_SETTINGS: Final = ("created_at", "attempts", "priority", "running", "failed")


def optional_settings(place: Place) -> tuple[str, ...]:
    if not place.is_bridge:
        return ()
    # These sinks pass the limit on as the job's retries. The routes may choose one of them.
    sends_limit = place.sink_type in ("sidekiq", "celery", None)
    return _DESCRIPTIVE_SETTINGS if sends_limit else (*_DESCRIPTIVE_SETTINGS, "max_attempts")


def without(options: TableOptions, settings: tuple[str, ...]) -> TableOptions:
    return options.model_copy(update={name: TableOptions.model_fields[name].default for name in settings})


def fits_table(
    conn: psycopg.Connection[Any],
    table: tuple[str, str],
    column_types: Mapping[str, str],
    options: TableOptions,
    setting: str,
) -> bool:
    """Return False if a setting's column is gone, or has a type that the setting cannot use."""
    source = getattr(options, setting)
    if isinstance(source, str):
        type_name = column_types.get(source)
    elif isinstance(source, Expression):
        try:
            type_name = expression_type(conn, table, source)
        except psycopg.errors.InsufficientPrivilege:
            raise
        except REFUSALS:
            return False
    else:
        return True
    lacks_zone = type_name == LOCAL and options.time_zone is None
    return type_name in TYPES[setting] and not lacks_zone
