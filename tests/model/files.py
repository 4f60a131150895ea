"""The configuration of a world's relays."""

from __future__ import annotations

import json
import threading
from pathlib import Path

from tests.crash.brokers import section
from tests.model import source_tables
from tests.model.plan import Plan
from tests.model.sinks import SEEDED, Destination, source_of, with_brokers

UNSCHEDULED = "unscheduled"
"""The file in a world's folder from which on the relays' files have no schedules."""


def configure(plan: Plan, sinks: list[Destination], folder: Path) -> None:
    """Write the relays' files."""
    kinds = [(kind, *to) for sink in sinks for kind in ("all", f"to.{sink.name}") for to in sink.shares().items()]
    history = {"history": "1d"} if "history" in plan.parts else {}
    if history:
        source = source_of(sinks)
        kinds += [
            (kind, SEEDED, share) for kind, name, share in kinds if name == source.name and (folder / SEEDED).exists()
        ]
        sinks = [*sinks, source.seeded()]
    routes = "".join(
        f"[[routes]]\nkind = {json.dumps(kind)}\nsink = {json.dumps(name)}\nshare = {list(share)}\n"
        for kind, name, share in kinds
    )
    schedules = "".join(
        section(name, cron=f"*/{one.every_s} * * * * *", **one.keys).replace("[sinks.", "[schedules.")
        for name, one in ({} if (folder / UNSCHEDULED).exists() else plan.schedules).items()
    )
    adoption = source_tables.ADOPTION if source_tables.PART in plan.parts else ""
    for number, own in enumerate(plan.relays):
        sections = "".join(
            section(sink.name, **{**sink.keys(), **history, **own, **sink.at_least, **plan.jobs.get(sink.name, {})})
            for sink in with_brokers(sinks)
        )
        head = '[database]\ntimeout = "5s"\n[log]\nformat = "json"\n'
        # A relay may be reading its file, and another operator writing it.
        new = folder / f"new-{threading.get_ident()}"
        new.write_text(head + sections + routes + schedules + adoption, encoding="utf-8")
        new.replace(folder / f"relay-{number}.toml")
