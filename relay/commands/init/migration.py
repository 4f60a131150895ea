"""The part of `relay init --table` that configures and previews the migration off a job library."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from copy import deepcopy
from typing import Any

from relay.adopt.bridge.draft import SINK_PREFIX
from relay.adopt.inventory.report import Inventory
from relay.commands.adoptions import skipped_line
from relay.config.adoptions import AdoptionSettings
from relay.config.registry import load_library
from relay.errors import UsageError
from relay.runtime.terminal import counted, cut
from sinks.doctor import Finding

NEXT_STEPS = """
The migration is set up in {file}. This command has moved nothing. Next:
  1. Keep your existing workers running, and start the new ones for all of your queues.
  2. {run}
  3. relay cutover {step}"""


def sink_for(library: str, new_sink: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a new sink, with those that keep the library's retries and order."""
    suggested_sink = load_library(library).suggested_sink
    if suggested_sink["type"] == new_sink["type"]:
        return {**suggested_sink, "url": new_sink["url"]} if "url" in new_sink else {**suggested_sink, **new_sink}
    keeps_order = "order" in suggested_sink and new_sink["type"] == "kafka"
    return {**new_sink, **({"order": "key"} if keeps_order else {})}


def with_answers(
    keys: Mapping[str, Any], sink: Mapping[str, Any], answers: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the settings of an adoption and of its own sink, with the values of --set."""
    new_keys, new_sink = dict(keys), deepcopy(dict(sink))
    for setting, value in answers.items():
        target, name = new_keys, setting
        if setting.startswith(SINK_PREFIX):
            if not sink:
                raise UsageError(f"{setting}: other messages may use this sink, so edit its section in the file")
            name, _, option = setting.removeprefix(SINK_PREFIX).partition(".")
            target, name = (new_sink.setdefault(name, {}), option) if option else (new_sink, name)
        target[name] = value
        if value == "":
            del target[name]
    return new_keys, new_sink


def sections(
    adoption: AdoptionSettings, inventory: Inventory, findings: Collection[Finding]
) -> Iterator[tuple[str, list[str]]]:
    """Yield the title and the lines of each part of the preview."""
    adapter = adoption.adapter
    due, scheduled, failed = (
        sum(getattr(count, state) for count in inventory.counts) for state in ("due", "scheduled", "failed")
    )
    queues = ", ".join(sorted({count.queue for count in inventory.counts if count.queue})) or "none seen"
    examples = [
        f"{example.name} → {example.destination}: {cut(example.refusal or example.arguments or '', 100)}"
        for example in inventory.examples
    ]
    yield f"Jobs of {adapter.title}", [f"{due:,} due, {scheduled:,} scheduled. Queues: {queues}", *examples]
    staying = [
        *map(skipped_line, inventory.problems),
        *[f"{counted(failed, 'job')} that failed for good"] * (failed > 0),
    ]
    yield "Jobs that stay in the table", staying or [f"None among the {inventory.sampled:,} that were examined."]
    assumed = [f"{name} = {value}" for name, value in adoption.options.model_dump(mode="json").items()]
    yield f"Settings that must match your application (--set NAME=VALUE; see relay docs {adoption.library})", assumed
    yield "What changes", [*adapter.changes]
    yield (
        "Check",
        [
            *inventory.unknown,
            *inventory.warnings,
            *(f"{finding.what.rstrip('.')}. {finding.kind.fix}" for finding in findings),
        ],
    )
