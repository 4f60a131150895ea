"""Adapts a draft to Sidekiq or Celery, whose jobs have arguments and options, but no message headers."""

from typing import Any, Final

from relay.adopt.jobs import Parsed
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.options import columns_of
from relay.adopt.libraries.custom_table.vocabulary import HEADERS, plain
from relay.adopt.libraries.sql_text import names_in, quoted
from relay.adopt.planning.drafts.contents import as_json
from relay.adopt.planning.drafts.draft import Draft, sql
from sinks.shared.names import are_class_names

_WRAPPERS: Final = ("ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper", "Sidekiq::ActiveJob::Wrapper")
_ARGUMENTS: Final = frozenset({"args", "arguments", "kwargs"})
_RESERVED_NAMES: Final = frozenset(
    {"id", "jid", "bid", "class", "created_at", "task", "headers", "root_id", "parent_id"}
)
"""Column names that Sidekiq or Celery would overwrite or act on."""


def draft_job(draft: Draft, format_name: str) -> None:
    """Adapt a complete draft to the wire format `format_name`, which is "sidekiq" or "celery"."""
    keys = draft.keys
    headers = keys.pop("headers", None)
    former_kind = keys.get("kind")
    names = names_in(headers["sql"]) if isinstance(headers, dict) else columns_of(headers)
    # A composite id often includes the tenant, which the job may need, so its columns are passed on too.
    if len(draft.id_columns) > 1:
        names.update(draft.id_columns)
    parts = _unpack_payload(draft, format_name)
    sources = [keys.get("key")]
    if former_kind not in (keys.get("kind"), keys.get("queue")):
        sources.append(former_kind)
    names.update(source for source in sources if isinstance(source, str))
    if extra_columns := [column for column in draft.definition.columns.values() if column.name in names]:
        parts.append(f"jsonb_build_object({', '.join(map(_attribute, extra_columns))})")
        carrier = (
            "job attributes, which only middleware sees"
            if format_name == "sidekiq"
            else "headers of the task's request"
        )
        draft.ask(
            "headers",
            f"Can your jobs run without {', '.join(column.name for column in extra_columns)} among their arguments? "
            f"These values arrive as {carrier}. To pass them as arguments, add them to body.",
        )
    if attributes := " || ".join(parts):
        value = attributes if format_name == "sidekiq" else f"jsonb_build_object('headers', {attributes})"
        draft.set("headers", sql(f"jsonb_build_object({quoted(format_name)}, {value})"))


def _attribute(column: Column) -> str:
    name = f"native_{column.name}" if column.name in _RESERVED_NAMES else column.name
    value = as_json(column, "jsonb") if plain(column.name) in HEADERS else column.quoted
    return f"{quoted(name)}, {value}"


def _unpack_payload(draft: Draft, format_name: str) -> list[str]:
    """Draft the class and arguments of payloads that are whole jobs. Returns the SQL of their other attributes."""
    if (column := draft.payload) is None:
        return []
    values = [content.value for content in draft.sample.contents(column) if isinstance(content, Parsed)]
    objects = [value for value in values if isinstance(value, dict)]
    has_arguments = plain(column.name) in _ARGUMENTS
    if format_name == "sidekiq":
        if _are_jobs(values, "class", "args"):
            return [unpack_sidekiq_job(draft, column)]
        if _are_jobs(values, "job_class", "arguments") and all("job_id" in job for job in objects):
            return [unpack_active_job(draft, column)]
        if has_arguments or any(isinstance(value, list) for value in values):
            draft.set("body", arguments_in(column))
    is_unknown = (draft.is_bridge or "kind_is" in draft.keys) and not (values or has_arguments)
    if is_unknown or any(_ARGUMENTS & value.keys() for value in objects):
        draft.ask("body", f"Does {column.name} hold only a job's arguments? If it holds more, extract them with SQL.")
    return []


def has_class_names(draft: Draft) -> bool:
    """Return whether the sampled rows, finished ones included, show that the kinds are Ruby classes already."""
    column = draft.column_of("kind")
    if column is None:
        return False
    if isinstance(draft.keys["kind"], dict):
        return draft.has_whole_jobs
    kinds = draft.sample.frequent(column)
    return bool(kinds) and are_class_names(kinds)


def arguments_in(column: Column) -> str | dict[str, str]:
    """Return the setting `body` for a column of Sidekiq arguments, in which null stands for no arguments."""
    return column.name if column.not_null else sql(f"coalesce({column.quoted}, '[]')")


def unpack_sidekiq_job(draft: Draft, column: Column) -> str:
    """Draft the settings for a column of whole Sidekiq jobs. Returns the SQL of their attributes."""
    job = as_json(column, "jsonb")
    wrappers = ", ".join(map(quoted, _WRAPPERS))
    _set_kind(draft, f"case when {job} ->> 'class' in ({wrappers}) then {job} ->> 'wrapped' else {job} ->> 'class' end")
    draft.set("body", sql(f"{as_json(column, 'json')} -> 'args'"))
    draft.hint("body", "Does anything look jobs up by the jid in their payload? The relay assigns a new jid.")
    _hold_delay(draft, column, _sidekiq_due_time(column))
    return f"({job} - 'args')"


def times_in_jobs(draft: Draft) -> list[dict[str, str]]:
    """Return each value of `run_at` that would be the time in a whole job."""
    columns = draft.definition.columns.values()
    return [*map(_sidekiq_due_time, columns), *map(_active_job_due_time, columns)]


def _sidekiq_due_time(column: Column) -> dict[str, str]:
    return sql(f"to_timestamp(({as_json(column, 'jsonb')} ->> 'at')::float8)")


def _active_job_due_time(column: Column) -> dict[str, str]:
    # Rails writes this time in ISO 8601, with its zone.
    return sql(f"({as_json(column, 'jsonb')} ->> 'scheduled_at')::timestamptz")


def _hold_delay(draft: Draft, column: Column, due_time: dict[str, str]) -> None:
    """Let a row wait for the time in its whole job, unless `run_at` reads that job, or the poller replaces it."""
    if draft.delay or column in draft.columns_in(draft.keys.get("run_at")):
        return
    keep_due_time(draft, due_time)
    # The default order would use this expression, which no index supports. Sort by id instead.
    draft.keys.setdefault("order", draft.id_columns)
    draft.set("run_at", due_time)


def keep_due_time(draft: Draft, new_time: Any) -> None:
    """Add the present `run_at` to the condition before `new_time` replaces it, unless that reads the same columns."""
    former_time = draft.keys.get("run_at")
    former_columns = draft.columns_in(former_time)
    if all(column in draft.columns_in(new_time) for column in former_columns):
        return
    is_column = isinstance(former_time, str)
    time = draft.sql_of(former_time) if is_column else f"({draft.sql_of(former_time)})"
    term = f"{time} <= now()"
    if not (is_column and former_columns[0].not_null):
        term = f"{time} is null or {term}"
    if "where" in draft.keys:
        draft.keys["where"] = draft.sql_of(draft.keys["where"], is_condition=True)
    draft.add_condition(term)


def unpack_active_job(draft: Draft, column: Column) -> str:
    """Draft the settings for a column of jobs as Active Job serializes them. Returns the SQL of their attributes."""
    job = as_json(column, "jsonb")
    _set_kind(draft, f"{job} ->> 'job_class'")
    draft.set("body", column.name)
    _hold_delay(draft, column, _active_job_due_time(column))
    return f"jsonb_build_object('class', {quoted(_WRAPPERS[0])}, 'queue', {job} -> 'queue_name')"


def _are_jobs(values: list[Any], name: str, arguments: str) -> bool:
    def is_job(value: Any) -> bool:
        return isinstance(value, dict) and isinstance(value.get(name), str) and isinstance(value.get(arguments), list)

    return bool(values) and all(map(is_job, values))


def _set_kind(draft: Draft, expression: str) -> None:
    draft.remove("kind")
    draft.remove("kind_is")
    draft.set("kind", sql(expression))
