"""The demo's application: several connections that write messages, each transaction as a whole or not at all."""

import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final
from uuid import uuid4

import psycopg

from relay.demo.processes import threads
from relay.write.messages import Event
from relay.write.outbox import publish_many

WRITERS: Final = 6
MESSAGES_PER_S: Final = 1000.0
ROLLBACK_EVERY: Final = 6
"""One in this many transactions is rolled back."""

ORDERS_SHARE: Final = 0.03
"""The fraction of messages that go to all four brokers. It is small because the SQS emulator is slow."""


@dataclass
class Transaction:
    """One planned transaction of the demo's application."""

    at: float
    """The time to write it, in seconds after the start."""
    messages: list[Event]
    """The messages that the transaction inserts, each with its `message_id` already set."""
    rolled_back: bool
    done: bool = False


def plan(messages: int) -> list[Transaction]:
    """Plan transactions of random sizes with this number of `messages` in all, including those that are rolled back."""
    transactions: list[Transaction] = []
    planned = 0
    while planned < messages:
        size = min(random.randint(1, 60), messages - planned)
        orders = range(planned + 1, planned + size + 1)
        rolled_back = len(transactions) % ROLLBACK_EVERY == ROLLBACK_EVERY - 1
        transactions.append(Transaction(planned / MESSAGES_PER_S, [_message(number) for number in orders], rolled_back))
        planned += size
    return transactions


def _message(number: int) -> Event:
    customer = random.randint(1, 500)
    if random.random() < ORDERS_SHARE:
        order = {"order": number, "customer": customer, "total": "9.90"}
        key = f"customer-{customer}"
        return Event(kind="OrderPlaced", payload=[order], key=key, headers={"queue": "orders"}, message_id=uuid4())
    if number % 2:
        queue = random.choice(("default", "mailers"))
        return Event(kind="SendReceipt", payload=[number, "de"], headers={"queue": queue}, message_id=uuid4())
    article = number % 97
    payload = {"article": article, "by": -1}
    return Event(kind="StockChanged", payload=payload, key=f"article-{article}", message_id=uuid4())


def writing(url: str, transactions: Sequence[Transaction]) -> AbstractContextManager[Callable[[], bool]]:
    """Return a context in which `WRITERS` threads write `transactions` to the database at `url`: the first at once, the
    others at their planned intervals. Each is committed or rolled back as planned, then marked `done`. Leaving the
    context stops the writing.

    Yields and raises as `threads` does.
    """
    unwritten_transactions = iter(transactions)
    started_at = time.monotonic() - transactions[0].at

    def write(stopping: threading.Event) -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            for transaction in unwritten_transactions:
                if stopping.wait(transaction.at - (time.monotonic() - started_at)):
                    return
                with connection.transaction(force_rollback=transaction.rolled_back):
                    publish_many(connection, transaction.messages)
                transaction.done = True

    return threads("writing", WRITERS, write)
