"""A million jobs move to Kafka during a cut-over; then `relay verify` reads them back."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.report import Report
from benchmarks.stage import PAYLOAD_BYTES, stage
from tests.servers.kafka import new_cluster

JOBS = 1_000_000
CONFIGURATION = """
[sinks.jobs]
type = "kafka"
order = "key"
topic = "{topic}"
client = {{ "bootstrap.servers" = "{bootstrap}" }}
[adopt.jobs]
library = "table"
table = "jobs"
sink = "jobs"
kind_is = "job"
key = "account"
batch_messages = 1000
ahead = 5000
[cutover.jobs]
"""
ADD = "insert into jobs select n, n %% 10000, json_build_array(n, repeat('x', %s)) from generate_series(1, %s) n"
SIZE = """
select sum(pg_total_relation_size(relid)) + pg_total_relation_size('relay.moves')
  from pg_partition_tree('relay.ledger')
"""


def main() -> None:
    report = Report("verify")
    with tempfile.TemporaryDirectory() as name, new_cluster() as kafka:
        configuration = CONFIGURATION.format(topic=kafka.new_topic(partitions=12), bootstrap=kafka.bootstrap)
        with stage(18, configuration, Path(name), fsync="off") as here:
            here.conn.execute("create table jobs (id bigint primary key, account text, payload json)")
            here.conn.execute(ADD, [PAYLOAD_BYTES - 15, JOBS])
            relay, env = [sys.executable, "-m", "relay"], {**os.environ, "RELAY_DATABASE_URL": here.url}
            for command in ("cutover start jobs", "cutover set jobs 100", "run --drain"):
                subprocess.run([*relay, *command.split()], cwd=name, env=env, check=True, capture_output=True)
            ((size,),) = here.conn.execute(SIZE)
            started = time.perf_counter()
            with subprocess.Popen(
                [*relay, "verify", "jobs", "--json"], cwd=name, env=env, stdout=subprocess.PIPE
            ) as run:
                assert run.stdout
                found = json.load(run.stdout)
                _, _, usage = os.wait4(run.pid, 0)
            seconds = time.perf_counter() - started
    assert (found["clean"], found["delivered"]) == (True, JOBS), found
    versus = f"{JOBS:,} messages in order, 12 partitions"
    report.add("relay verify", seconds, "s", versus=versus, at_most=60)
    report.add("its resident memory, highest", usage.ru_maxrss * 1024 / 1e6, "MB", versus=versus, at_most=300)
    report.add("ledger on disk, a message", float(size) / JOBS, "bytes")
    report.finish()


if __name__ == "__main__":
    main()
