"""The application of the soak test: a few messages at a steady pace, under keys that keep changing."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg

INTERVAL_S = 2.0
# Ten keys at a time, and new ones every hundred messages: whatever a relay keeps for each key must show as growth.
WRITE = """
insert into relay.outbox (kind, key, payload)
select 'crash', key, json_build_array(n, key)
  from generate_series(%s::int, %s::int) n, concat('k', n / 100, '-', n %% 10) key
"""


class Load:
    """Writes `rate` messages a second for the length of a `with` block. Their numbers are 1 to `written`."""

    def __init__(self, url, rate):
        self.written = 0
        self.paused = threading.Lock()
        self._url = url
        self._count = max(1, round(rate * INTERVAL_S))
        self._ended = threading.Event()
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self):
        self._writing = self._thread.submit(self._write)
        return self

    def __exit__(self, *_):
        self._ended.set()
        self._thread.shutdown()
        self.check()

    def check(self):
        """Raise the error that ended the writing, if one did."""
        if self._writing.done():
            self._writing.result()

    def _write(self):
        while not self._ended.wait(INTERVAL_S):
            with self.paused, psycopg.connect(self._url, autocommit=True, connect_timeout=120) as conn:
                conn.execute(WRITE, [self.written + 1, self.written + self._count])
                self.written += self._count
