"""An application with dramatiq-pg. tests/drill/other_queues.py explains the commands."""

import os
import signal
import sys
import time
from pathlib import Path

import dramatiq
import psycopg2
from dramatiq_pg import PostgresBroker, generate_init_sql

URL = os.environ["DATABASE_URL"]
dramatiq.set_broker(PostgresBroker(url=URL, results=False))


@dramatiq.actor
def send_receipt(name):
    with Path(os.environ["RUNS"]).open("a") as runs:
        runs.write(f"{name} {time.time()}\n")


def main(command, delay_s="0", *names):
    if command == "create":
        with psycopg2.connect(URL) as conn:
            conn.cursor().execute(generate_init_sql())
    for name in names:
        send_receipt.send_with_options(args=(name,), delay=int(delay_s) * 1000)
    if command == "work":
        dramatiq.Worker(dramatiq.get_broker(), worker_threads=8).start()
        signal.pause()


main(*sys.argv[1:])
