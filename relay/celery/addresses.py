"""Chooses a task's queues on each broker in the same way as kombu's transports, without connecting."""

from bisect import bisect
from typing import Any, Final

import kombu
from kombu.transport.virtual.exchange import STANDARD_EXCHANGE_TYPES

from relay.errors import InvalidMessage

BROKERS: Final = ("redis", "amqp", "sqs", "memory")
"""The supported values of kombu's `driver_type`. An application's tests often use "memory"."""

Address = tuple[str, dict[str, Any]]
"""A message's header `queue`, and the fields of its header `celery` that route it."""


def addresses(
    app: Any, connection: Any, declared_queues: list[Any], exchange: str, routing_key: str, priority: Any
) -> list[Address]:
    """Return the address of each copy of a task. `declared_queues` are the queues that Celery would declare.

    Raises:
        InvalidMessage: the task has no queue, or the relay cannot reach it.
    """
    broker = connection.transport.driver_type
    if broker == "amqp":
        return [_rabbitmq_address(exchange, routing_key, declared_queues)]
    # Redis and SQS have no exchanges, so the client routes.
    route = {"exchange": exchange, "routing_key": routing_key} if exchange else {}
    queues = (
        _bound_queues([*declared_queues, *app.amqp.queues.values()], exchange, routing_key)
        if exchange
        else [routing_key]
    )
    if queues is None:
        topic, fields = _broadcast_address(connection, exchange, routing_key)
        return [(topic, _redis_fields(connection, priority) | route | fields)]
    if broker == "sqs":
        return [(queue, _sqs_fields(connection, queue) | route) for queue in queues]
    return [(queue, _redis_fields(connection, priority) | route) for queue in queues]


def _rabbitmq_address(exchange: str, routing_key: str, declared_queues: list[Any]) -> Address:
    if not exchange:
        return routing_key, {}
    # With quorum queues, Celery delays a task in a chain of delay queues. Here the outbox provides the delay, so the
    # task goes straight to the exchange at the end of that chain.
    if exchange == "celery_delayed_27":
        exchange = "celery_delayed_delivery"
    queue = declared_queues[0].name if declared_queues else routing_key
    return queue, {"exchange": exchange, "routing_key": routing_key}


def _redis_fields(connection: Any, priority: Any) -> dict[str, Any]:
    options = connection.transport_options
    fields = {"prefix": options.get("global_keyprefix") or ""}
    steps = options.get("priority_steps") or (0, 3, 6, 9)
    clamped_priority = max(0, min(int(priority or 0), 9))
    if step := steps[bisect(steps, clamped_priority) - 1]:
        fields["list_suffix"] = options.get("sep", "\x06\x16") + str(step)
    return fields


def _sqs_fields(connection: Any, queue: str) -> dict[str, Any]:
    options = connection.transport_options
    fields: dict[str, Any] = {"prefix": options.get("queue_name_prefix", "")}
    if not options.get("sqs_base64_encoding", True):
        fields["base64"] = False
    if predefined := options.get("predefined_queues"):
        # Call the method without an instance, because creating a channel would contact SQS.
        name = connection.transport.Channel.entity_name(None, fields["prefix"] + queue)
        if name not in predefined:
            raise InvalidMessage(f'queue: expected one of predefined_queues, got "{name}"')
        fields["queue_url"] = predefined[name]["url"]
    return fields


def _broadcast_address(connection: Any, exchange: str, routing_key: str) -> Address:
    transport = connection.transport
    options = connection.transport_options
    if transport.driver_type == "sqs" or options.get("fanout_prefix", True) is not True:
        raise InvalidMessage(
            "a broadcast: expected RabbitMQ, or Redis with the default fanout_prefix; give the task outbox=False"
        )
    fields = {"broadcast": True}
    if kombu.VERSION < (5, 4) and "master_name" in getattr(transport.Channel, "from_transport_options", ()):
        fields["literal_db"] = True  # On Sentinel, those versions do not fill in the database's number.
    if routing_key and options.get("fanout_patterns", True):
        return f"{exchange}/{routing_key}", fields
    return exchange, fields


def _bound_queues(queues: list[Any], exchange: str, routing_key: str) -> list[str] | None:
    """Return the names of the `queues` that the exchange routes to, or None if it broadcasts."""
    bindings = [
        (queue, binding)
        for queue in queues
        for binding in (queue, *queue.bindings)
        if _exchange_name(binding.exchange) == exchange
    ]
    kind = bindings[0][1].exchange.type if bindings else "direct"
    if kind == "fanout":
        return None
    exchange_class: Any = STANDARD_EXCHANGE_TYPES[kind]
    router = exchange_class(None)
    table = [router.prepare_bind(queue.name, exchange, binding.routing_key or "", None) for queue, binding in bindings]
    if not (names := router.lookup(table, exchange, routing_key, None)):
        raise InvalidMessage(
            f'routing_key: no queue is bound to exchange "{exchange}" for "{routing_key}": add one to task_queues'
        )
    return sorted(names)


def _exchange_name(exchange: Any) -> str | None:
    return None if exchange is None else str(exchange.name)
