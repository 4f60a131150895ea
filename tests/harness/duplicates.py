"""Writes messages with one `dedupe_key`, and lists those that a sink then gets."""

import json

import psycopg

from relay import enqueue


def connect(url, level="READ_COMMITTED"):
    conn = psycopg.connect(url, options="-c statement_timeout=40s")
    conn.isolation_level = psycopg.IsolationLevel[level]
    return conn


def write(desk, value, level="READ_COMMITTED", kind="Reindex", **fields):
    with connect(desk.sink.url, level) as conn:
        return enqueue(conn, kind, value, **{"dedupe_key": "42", **fields}) is not None


def sent(desk):
    desk.flow()
    desk.sink.pass_time()
    desk.flow()
    return [json.loads(message.payload) for message in desk.sink.log]
