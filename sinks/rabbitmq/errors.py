"""Maps RabbitMQ's refusals to outcomes. None of these outcomes counts as an attempt.

| the broker | cause | outcome |
| --- | --- | --- |
| returns the message (312) | no queue is bound for its routing key | `Defer` of the routing key |
| the same, with `unroutable = "drop"` | nobody subscribes to the event | `DROPPED` |
| sends `basic.nack` | a queue is full (`reject-publish`), or has failed | `Defer` of the routing key |
| closes the channel, 403 "topic" | no topic permission for the routing key | `Defer` of the routing key |
| closes the channel, 406 | larger than `max_message_size`, or an invalid property | `Reject` |
| closes the channel, other 403 | no write permission, or an internal exchange | the sink is unavailable |
| closes the channel, 404 | no such exchange | the sink is unavailable |
| closes the channel, 403 or 404 | the same, for an exchange that a message names | `Defer` of the routing key there |
| sends `connection.blocked` | a memory or disk alarm | the sink is unavailable |
| closes the connection | a login, the virtual host, a shutdown | the sink is unavailable |

Sources: the handling of `basic.publish` in `deps/rabbit/src/rabbit_channel.erl` of rabbitmq/rabbitmq-server, and
`pika/connection.py`. tests/integration/pipelined/test_rabbitmq.py provokes each on a real server.
"""

import re
from typing import Final

from pika.exceptions import ChannelClosedByBroker, ConnectionClosed

from sinks.base import Defer, Delivered, Outcome, Reject

ACCESS_REFUSED: Final = 403
NOT_FOUND: Final = 404
PRECONDITION_FAILED: Final = 406

DROPPED: Final = Delivered()
"""The outcome of an event without a subscriber. It equals `DELIVERED`, so the sink compares it with `is`."""

NACKED: Final = "RabbitMQ refused the message (basic.nack): a queue is full, or has failed"
UNCONFIRMED: Final = "no confirmation, although RabbitMQ responds: a queue may have lost its quorum, or be overloaded"

_TOPIC_REFUSED: Final = re.compile(r"ACCESS_REFUSED - (?:write )?access to topic ")


def unroutable(exchange: str) -> str:
    """Return the reason for a returned message."""
    if exchange:
        advice = 'if such events need no subscriber, set unroutable = "drop"'
        return f'unroutable: no queue is bound to exchange "{exchange}" for this routing key; {advice}'
    return "unroutable: there is no queue of this name"


def is_about_a_message(refusal: ChannelClosedByBroker) -> bool:
    """Return whether other messages can be published in spite of this channel error."""
    return refusal.reply_code == PRECONDITION_FAILED or _TOPIC_REFUSED.match(refusal.reply_text) is not None


def outcome_of(refusal: ChannelClosedByBroker, routing_key: str) -> Outcome:
    """Return the outcome of the message that caused a channel error for which `is_about_a_message` holds."""
    if refusal.reply_code == PRECONDITION_FAILED:
        return Reject(refusal.reply_text, too_large=size_limit_in(refusal) is not None)
    return Defer(refusal.reply_text, routing_key)


def size_limit_in(refusal: ChannelClosedByBroker) -> int | None:
    """Return the broker's `max_message_size` in bytes, if the channel error names it."""
    match = re.search(r"max size (\d+)", refusal.reply_text)
    return int(match[1]) if match else None


def describe(error: BaseException) -> str:
    """Return the innermost cause of a connection's end. pika wraps it in several errors of its own."""
    while True:
        if isinstance(error, ConnectionClosed):
            return str(error.reply_text)
        attempts = getattr(error, "exceptions", None) or error.args[:1]
        cause = getattr(error, "exception", None) or error.__cause__ or next(iter(attempts), None)
        if not isinstance(cause, BaseException):
            return f"{type(error).__name__}: {error}".removesuffix(": ")
        error = cause
