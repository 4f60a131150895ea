"""Pays for two orders, and rolls the first one back. The SQL is the same in any language."""

import json
import os

import psycopg


def pay(conn: psycopg.Connection, order_id: int) -> None:
    conn.execute("insert into orders values (%s, 'paid')", [order_id])
    conn.execute(
        "insert into relay.outbox (kind, key, payload) values ('order.paid', %s, %s)",
        [str(order_id), json.dumps({"id": order_id})],
    )


with psycopg.connect(os.environ["RELAY_DATABASE_URL"]) as conn:
    conn.execute("create table if not exists orders (id bigint, status text)")
    conn.commit()

    pay(conn, 41)
    conn.rollback()

    pay(conn, 42)
    conn.commit()
