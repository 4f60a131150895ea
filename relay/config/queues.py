"""Completes queues: local sinks without `jobs` or `handlers`, which inherit settings from the other local sinks."""

from copy import deepcopy
from typing import Any, Final

Table = dict[str, Any]

UNINHERITED_KEYS: Final = frozenset(
    {"consume", "runs_twice", "concurrency", "workers", "batch_messages", "rate", "burst", "slow_start", "window"}
)
"""The settings that a queue never inherits, because they define a sink's source and capacity."""
DEPENDENT_KEYS: Final = {"jobs_per_process": "executor", "after_dead": "order", "shards": "order", "strict": "order"}
"""Maps a setting to the one that it depends on. A queue that sets the latter does not inherit the former."""


def complete_queues(tree: Table) -> None:
    """Add the inherited settings to each queue of an unvalidated configuration."""
    sinks = tree.get("sinks")
    tables = [sink for sink in sinks.values() if isinstance(sink, dict)] if isinstance(sinks, dict) else []
    local_sinks = [sink for sink in tables if str(sink.get("type")).strip().lower() == "local"]
    shared_settings = _shared_keys([sink for sink in local_sinks if sink.get("jobs") or sink.get("handlers")])
    for queue in [sink for sink in local_sinks if not sink.keys() & {"jobs", "handlers", "consume"}]:
        inherited_settings = {
            key: value for key, value in shared_settings.items() if DEPENDENT_KEYS.get(key) not in queue
        }
        queue.update({key: deepcopy(value) for key, value in inherited_settings.items() if key not in queue})


def _shared_keys(sinks: list[Table]) -> Table:
    """Return the modules and hooks of all these sinks, and the other keys on which they agree.

    If the sinks have different hooks, one queue cannot run the jobs of them all. The result is then empty, so the queue
    fails validation.
    """
    shared_settings: Table = {}
    for key in {key: None for sink in sinks for key in sink if key not in UNINHERITED_KEYS}:
        values = [sink[key] for sink in sinks if key in sink]
        is_agreed = all(value == values[0] for value in values)
        if key == "jobs" and not is_agreed:
            modules = [name for value in values for name in (value if isinstance(value, list) else [value])]
            shared_settings[key] = [name for index, name in enumerate(modules) if name not in modules[:index]]
        elif key.startswith("on_") and not is_agreed:
            return {}
        elif is_agreed and (len(values) == len(sinks) or key in ("jobs", "handlers") or key.startswith("on_")):
            shared_settings[key] = values[0]
    return shared_settings
