"""The checks of `relay doctor` for RabbitMQ. They use only AMQP, which cannot list bindings or a queue's settings."""

import shlex
from collections.abc import Sequence
from functools import partial
from typing import Final

from sinks.doctor import NOT_CHECKED, BuiltInKind, Finding
from sinks.rabbitmq.connection import RabbitConnection, Refused
from sinks.rabbitmq.errors import NOT_FOUND
from sinks.rabbitmq.options import RabbitMqOptions

_kind: Final = partial(BuiltInKind.on_page, "rabbitmq")

EXCHANGE_MISSING: Final = _kind(
    "rabbitmq_exchange_missing",
    "problem",
    "The messages for this exchange wait in the outbox until it exists.",
    "Declare the exchange, or correct the sink's exchange or virtual host.",
    when="The exchange does not exist.",
    check="Run `rabbitmqctl list_exchanges --vhost=VHOST`.",
)
QUEUE_MISSING: Final = _kind(
    "rabbitmq_queue_missing",
    "problem",
    "The messages for this queue wait in the outbox until it exists.",
    "Declare the queue, or correct the sink's routing_key or virtual host.",
    when="The sink uses the default exchange, where the routing key is the name of a queue. No queue has that name, or "
    "the queue's node is down.",
    check="Run `rabbitmqctl list_queues --vhost=VHOST`. Celery workers declare their queues when they start.",
)
DENIED: Final = _kind(
    "rabbitmq_denied",
    "problem",
    "The relay may not publish these messages, so they wait in the outbox.",
    "Give the sink's user write permission on the exchange, and on the routing key if it has topic permissions.",
    when="The sink's user lacks the `write` permission on the exchange, or a topic permission for a routing key. Or "
    "the exchange is internal.",
    check="`rabbitmqctl list_permissions --vhost=VHOST` shows the permissions.",
)
BLOCKED: Final = _kind(
    "rabbitmq_blocked",
    "problem",
    "RabbitMQ takes no messages while a memory or disk alarm lasts, so they wait in the outbox.",
    "Free memory or disk space, or let consumers catch up. A window keeps the relay from filling the broker.",
    when="A node is short of memory or disk space.",
    check="`rabbitmq-diagnostics alarms` names the node and the resource.",
)
NO_CONSUMERS: Final = _kind(
    "rabbitmq_no_consumers",
    "advice",
    "Messages collect in the queue, and can raise an alarm that blocks all publishers.",
    "Start the consumers, or give the sink a window.",
    when="A queue has messages and no consumer. The doctor checks this only for the default exchange.",
    check="Run `rabbitmqctl list_queues --vhost=VHOST name messages consumers`.",
)


async def examine_queue(connection: RabbitConnection, options: RabbitMqOptions, name: str) -> list[Finding]:
    """Return the findings about a queue that the default exchange routes to."""
    command = _rabbitmqctl(options, "list_queues", "name", "type", "messages", "consumers")
    try:
        queue = await connection.request("queue_declare", queue=name, passive=True)
    except Refused as error:
        if error.code == NOT_FOUND:
            return [QUEUE_MISSING.found(f'queue "{name}" does not exist, or its node is down', command)]
        return [NOT_CHECKED.found(f'queue "{name}" ({error})')]
    if queue.message_count and not queue.consumer_count:
        return [NO_CONSUMERS.found(f'queue "{name}" has {queue.message_count:,} messages and no consumer', command)]
    return []


async def examine_publishing(
    connection: RabbitConnection, options: RabbitMqOptions, addresses: Sequence[tuple[str, str]]
) -> list[Finding]:
    """Return the findings about publishing to these pairs of exchange and routing key. An empty key means any key."""
    findings: list[Finding] = []
    for exchange, key in addresses:
        try:
            await connection.try_publish(exchange, key)
        except Refused as error:
            if error.code == NOT_FOUND:
                description = f'exchange "{exchange}" does not exist in virtual host "{options.virtual_host}"'
                findings.append(EXCHANGE_MISSING.found(description, _rabbitmqctl(options, "list_exchanges")))
            elif key or not error.about_a_message:
                findings.append(DENIED.found(str(error), _rabbitmqctl(options, "list_permissions")))
        if connection.blocked:
            description = f"RabbitMQ blocks publishers: {connection.blocked}"
            findings.append(BLOCKED.found(description, "rabbitmq-diagnostics alarms"))
            break
    return list(dict.fromkeys(findings))


def _rabbitmqctl(options: RabbitMqOptions, command: str, *arguments: str) -> str:
    return shlex.join(["rabbitmqctl", command, f"--vhost={options.virtual_host}", *arguments])
