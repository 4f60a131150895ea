"""An application that writes until it is stopped. It runs in a release's environment.

Arguments: its name, its connection string, and the sinks. Its messages are `["NAME:SINK:NUMBER", key]`. It records
each in the table `written`, in the same transaction, and ends with a traceback at the first error.
"""

import itertools
import json
import signal
import sys
import threading

import psycopg

from relay import enqueue, publish

name, url, *sinks = sys.argv[1:]
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with psycopg.connect(url) as conn:
    for number in itertools.count():
        for sink in sinks:
            kind = f"{sink}.{'flaky' if number % 25 == 0 else 'made'}"
            key = f"{name}-{number % 5}"
            payload = [f"{name}:{sink}:{number}", key]
            if number % 4 == 0:
                publish(conn, kind, payload, key=key)
            elif number % 4 == 1:
                enqueue(conn, kind, payload, key=key, dedupe_key=payload[0])
            elif number % 4 == 2:
                conn.execute("select announce(%s, %s, %s)", [kind, json.dumps(payload), key])
            else:
                insert = "insert into relay.outbox (kind, payload, key) values (%s, %s, %s)"
                conn.execute(insert, [kind, json.dumps(payload), key])
            conn.execute("insert into written values (%s, %s)", [sink, payload[0]])
        conn.commit()
        if stop.wait(0.05):
            break
