"""The configuration of a world's relays."""

from __future__ import annotations

import json
from pathlib import Path

from tests.crash.brokers import section
from tests.model.plan import Plan
from tests.model.sinks import SEEDED, Destination, source_of

UNSCHEDULED = "unscheduled"
"""The file in a world's folder from which on the relays' files have no schedules."""


def configure(plan: Plan, sinks: list[Destination], folder: Path) -> None:
    """Write the relays' files."""
    kinds = [("all", sink.name) for sink in sinks] + [(f"to.{sink.name}", sink.name) for sink in sinks]
    history = {"history": "1d"} if "history" in plan.parts else {}
    if history:
        source = source_of(sinks)
        kinds += [(kind, SEEDED) for kind, name in kinds if name == source.name and (folder / SEEDED).exists()]
        sinks = [*sinks, source.seeded()]
    routes = "".join(f"[[routes]]\nkind = {json.dumps(kind)}\nsink = {json.dumps(name)}\n" for kind, name in kinds)
    schedules = "".join(
        section(name, cron=f"*/{one.every_s} * * * * *", **one.keys).replace("[sinks.", "[schedules.")
        for name, one in ({} if (folder / UNSCHEDULED).exists() else plan.schedules).items()
    )
    for number, own in enumerate(plan.relays):
        sections = "".join(
            section(sink.name, **{**sink.keys(), **history, **own, **sink.at_least, **plan.jobs.get(sink.name, {})})
            for sink in sinks
        )
        head = '[database]\ntimeout = "5s"\n[log]\nformat = "json"\n'
        (folder / f"relay-{number}.toml").write_text(head + sections + routes + schedules, encoding="utf-8")
