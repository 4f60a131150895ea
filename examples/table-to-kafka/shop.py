"""The shop's jobs. `python shop.py 1 2 3` pays for these orders."""

import os
import sys
from datetime import timedelta

import psycopg
from relay.jobs import job


@job(kind="order.paid", max_attempts=5)
def send_receipt(order_id: int) -> None:
    print(f"receipt for order {order_id}")


@job(kind="order.review")
def ask_for_review(order_id: int) -> None:
    print(f"how was order {order_id}?")


def pay(conn: psycopg.Connection, order_id: int) -> None:
    conn.execute("insert into orders values (%s, 'paid')", [order_id])
    send_receipt.using(key=str(order_id)).enqueue(conn, order_id)
    ask_for_review.using(key=str(order_id), run_at=timedelta(days=7)).enqueue(conn, order_id)


if __name__ == "__main__":
    with psycopg.connect(os.environ["RELAY_DATABASE_URL"]) as conn:
        conn.execute("create table if not exists orders (id bigint, status text)")
        for order_id in sys.argv[1:]:
            pay(conn, int(order_id))
