"""A job as an application wrote it for the release of schema 42.

As a program, it enqueues one for each state, and prints their ids by state.
"""

import json
import os
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import psycopg

from relay.jobs import job
from sinks.local import Retry


@dataclass
class Invoice:
    total: Decimal
    due: date


ORDER = UUID(int=42)
INVOICE = Invoice(Decimal("7.10"), date(2030, 1, 31))


@job(kind="tasks.bill", queue="slow", max_attempts=2)
def bill(state: str, order: UUID, invoice: Invoice) -> None:
    """It fails so that it gets into `state`, until the current folder has a file `healed`."""
    try:
        if state in ("dead", "retrying") and not Path("healed").exists():
            raise ValueError("no such customer")
    except ValueError as error:
        raise Retry("failed", after=3600 if state == "retrying" else 0) from error
    name = f"job: {state}" if (order, invoice) == (ORDER, INVOICE) else f"changed: {order!r}, {invoice!r}"
    with Path("slow.jsonl").open("ab", buffering=0) as file:
        file.write(json.dumps({"data": json.dumps([name])}).encode() + b"\n")


if __name__ == "__main__":
    delays = {"done": None, "dead": None, "retrying": None, "scheduled": timedelta(days=1)}
    with psycopg.connect(os.environ["RELAY_DATABASE_URL"]) as conn:
        ids = {
            state: bill.using(run_at=delay, dedupe_key=state).enqueue(conn, state, ORDER, INVOICE)
            for state, delay in delays.items()
        }
    print(json.dumps(ids, default=str))
