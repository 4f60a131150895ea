"""Three relays deliver every message to every sink, while one thing after another fails.

A round has one fault or two. After them, all that was written must be delivered, and the gauges of `growth.py` are
sampled. Only the third relay is ever killed, so the other two show what a long life does to a process.
"""

import argparse
import csv
import os
import random
import secrets
import shutil
import signal
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psutil
import psycopg

from benchmarks.report import Report
from tests.crash.__main__ import COMMON, HEAD, count
from tests.crash.relays import Launch, Relays
from tests.model.jobs import FOLDER
from tests.servers.base import wait_until
from tests.soak import growth
from tests.soak.load import Load
from tests.soak.services import BROKERS, Postgres, Service, frozen, start_broker

ROOT = Path(__file__).parents[2]
LONG_LIVED = 2
SINK_KEYS = COMMON.format(send=3, lease=9)
FAULT_S = (1.0, 15.0)
"""The shortest and the longest fault. The longest outlasts every lease and time-out."""
TWO_FAULTS = 0.3
"""The share of the rounds that have a second fault."""
REST_S = 5.0
STALLED_S = 180.0
"""Seconds after a fault from which an undelivered message ends the run."""
WAITING = "select sink, count(*) from relay.outbox where (payload ->> 0)::int <= %s group by sink"
END_SESSIONS = "select pg_terminate_backend(pid) from pg_stat_activity where application_name like 'outbox-relay%'"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--hours", type=float, default=8, help="may be a fraction")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="repeats the same faults")
    parser.add_argument("--brokers", nargs="+", choices=BROKERS, default=list(BROKERS))
    parser.add_argument("--rate", type=float, default=2.5, help="messages written a second")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", help="gets soak/, with logs and samples")
    parser.add_argument("--keep", action="store_true", help="leave benchmarks/results alone")
    asked = parser.parse_args()
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    for number in (signal.SIGTERM, signal.SIGINT):  # So that the servers are stopped, also in a background job.
        signal.signal(number, signal.default_int_handler)
    folder = asked.folder.resolve() / "soak"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    print(f"soak test: {asked.hours:g} hours, seed {asked.seed}; logs and samples in {folder}", flush=True)
    report = Report("soak", module="tests.soak", save=not asked.keep)
    report.add("length", asked.hours, "hours", versus=f"seed {asked.seed}")
    with ExitStack() as stack:
        soak = Soak(stack, folder, asked.brokers, asked.rate)
        samples = soak.run(asked.hours * 3600, random.Random(asked.seed), report)
    growth.judge(report, samples)
    try:
        report.finish()
    except SystemExit:
        print("soak test FAILED: see the rows with NO")
        raise
    print("soak test PASSED: nothing was lost, and delivery resumed after every fault")
    if len(samples) < growth.FEWEST_SAMPLES:
        print(f"Growth was NOT judged: that needs {growth.FEWEST_SAMPLES} rounds, or about half an hour.")


class Soak:
    """The servers, the relays and the load of one run. `stack` ends them."""

    def __init__(self, stack, folder, brokers, rate):
        self._folder = folder
        self._postgres = Postgres(stack)
        self._brokers = [start_broker(name, stack, folder) for name in brokers]
        self._sinks = [sink for broker in self._brokers for sink in broker.sinks]
        self._load = Load(self._postgres.url, rate)
        self._relays = stack.enter_context(Relays(self._postgres.url, self._launches(), random.Random()))

    def run(self, seconds, chance, report):
        """Go through the rounds, add what arrived to the report, and return a sample of the gauges for each round."""
        samples, recoveries, waiting = [], [0.0], {}
        with self._load:
            wait_until(lambda: self._load.written, what="the first write")
            waiting = self._await_delivery()
            begun = time.monotonic()
            for faults in rounds(self._services(), chance):
                if waiting or time.monotonic() - begun >= seconds:
                    break
                length = chance.uniform(*FAULT_S)
                names = ", ".join(f"{service.name} {fault}" for service, fault in faults)
                print(f"{time.strftime('%X')} {names} for {length:.0f} s: ", end="", flush=True)
                with ExitStack() as lasting:
                    for service, fault in faults:
                        lasting.enter_context(service.faults[fault]())
                    time.sleep(length)
                healed = time.monotonic()
                waiting = self._await_delivery()
                recoveries.append(time.monotonic() - healed)
                print(f"STALLED {waiting}" if waiting else f"delivered {recoveries[-1]:.0f} s later", flush=True)
                samples.append(self._sample(len(samples)))
        waiting = waiting or self._await_delivery()
        report.add("rounds", len(samples), "rounds")
        report.add("written", self._load.written, "messages", versus=f"to each of {len(self._sinks)} sinks")
        report.add("stalled", sum(waiting.values()), "messages", versus=", ".join(waiting) or None, at_most=0)
        report.add("longest recovery", max(recoveries), "s")
        report.add("ended by themselves", len(self._relays.ended), "relays", at_most=0)
        for sink in self._sinks:
            count(report, sink, set(range(1, self._load.written + 1)))
        return samples

    def _launches(self):
        routes = "".join(f'[[routes]]\nkind = "*"\nsink = "{sink.name}"\n' for sink in self._sinks)
        text = HEAD + "".join(sink.configuration() + SINK_KEYS for sink in self._sinks) + routes
        variables = {"RELAY_DATABASE_URL": self._postgres.url, "RELAY_DATABASE_TIMEOUT": "8s"}
        variables |= {FOLDER: str(self._folder), "PYTHONPATH": str(ROOT)}
        files = [self._folder / f"relay-{number}.toml" for number in range(1, LONG_LIVED + 2)]
        for file in files:
            file.write_text(text, encoding="utf-8")
        return [Launch(file, variables) for file in files]

    def _services(self):
        """The database comes last, because a fault of a relay begins with a query."""
        relays = {"killed": self._relay_killed}
        relays |= {f"{index + 1} frozen": partial(self._relay_frozen, index) for index in range(LONG_LIVED)}
        postgres = {
            "crashed": partial(self._postgres.crashed, self._load),
            "frozen": self._postgres.frozen,
            "ends sessions": self._sessions_ended,
        }
        return [*self._brokers, Service("relay", relays), Service("postgres", postgres)]

    @contextmanager
    def _relay_killed(self):
        self._relays.holds(LONG_LIVED)
        self._relays.kill(LONG_LIVED)
        yield

    def _relay_frozen(self, index):
        self._relays.holds(index)
        return frozen(psutil.Process(self._relays.pids[index]))

    @contextmanager
    def _sessions_ended(self):
        with self._connect() as conn:
            conn.execute(END_SESSIONS)
        yield

    def _await_delivery(self):
        """Wait until all that is written by now has left the outbox. Return what has not, as a count by sink."""
        written, deadline = self._load.written, time.monotonic() + STALLED_S
        with self._connect() as conn:
            while (waiting := dict(conn.execute(WAITING, [written]).fetchall())) and time.monotonic() < deadline:
                self._relays.keep_alive()
                time.sleep(0.5)
        return waiting

    def _sample(self, number):
        """Let things settle, measure them, and add the result to `samples.csv`."""
        for broker in self._brokers:
            broker.consume()
        time.sleep(REST_S)
        self._load.check()
        self._relays.keep_alive()
        with self._connect() as conn:
            sample = growth.measure(conn, self._relays.pids[:LONG_LIVED])
        with (self._folder / "samples.csv").open("a", newline="") as file:
            csv.writer(file).writerows((number, time.strftime("%X"), *gauge, value) for gauge, value in sample.items())
        return sample

    def _connect(self):
        return psycopg.connect(self._postgres.url, autocommit=True)


def rounds(services, chance):
    """Yield the faults of each round without end, in the order of `services`. Each comes once before any repeats."""
    faults = [(service, fault) for service in services for fault in service.faults]
    while True:
        for first in chance.sample(faults, len(faults)):
            second = chance.choice([one for one in faults if one[0] is not first[0]])
            yield sorted([first, second], key=faults.index) if chance.random() < TWO_FAULTS else [first]


if __name__ == "__main__":
    main()
