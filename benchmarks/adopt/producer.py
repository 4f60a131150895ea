"""A steady producer for any library: jobs that the library wrote leave its table, and come back one by one."""

from __future__ import annotations

import random
import time
from typing import Any

import psycopg

from tests.drill.natives import NATIVES

RATE = 100
"""Jobs a second. One worker of every library keeps up with that."""
COLUMNS = """
    select string_agg(quote_ident(attname), ', ') from pg_attribute
     where attrelid = %s::regclass and attnum > 0 and not attisdropped and attgenerated = ''
"""


class Producer:
    def __init__(self, conn: psycopg.Connection[Any], library: str) -> None:
        table = "solid_queue_ready_executions" if library == "solid_queue" else NATIVES[library].table
        ((columns,),) = conn.execute(COLUMNS, [table])
        conn.execute(f"create temp table unwritten as select row_number() over () as nth, * from {table}".encode())
        conn.execute(f"create index on unwritten (nth); delete from {table}".encode())
        conn.execute("vacuum full")
        self._conn = conn
        self._insert = f"""
            insert into {table} ({columns}) overriding system value select {columns} from unwritten where nth = %s
        """.encode()
        self.written = 0

    def write(self, jobs: int) -> None:
        """At random times, as independent users would."""
        due = time.monotonic()
        for _ in range(jobs):
            due += random.expovariate(RATE)
            time.sleep(max(0, due - time.monotonic()))
            self.written += 1
            self._conn.execute(self._insert, [self.written])
