"""The part of `relay init --table` that previews the migration off a job library."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from relay.adopt.inventory.report import Inventory
from relay.commands.adoptions import skipped_line
from relay.config.adoptions import AdoptionSettings
from relay.runtime.terminal import counted, cut
from sinks.doctor import Finding

NEXT_STEPS = """
The migration is set up in {file}. This command has moved nothing. Next:
  1. Keep your existing workers running, and start the new ones for all of your queues.
  2. {run}
  3. relay cutover {step}"""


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
