"""Prints the events of the topic "orders" until Ctrl-C."""

from contextlib import closing, suppress

from confluent_kafka import Consumer, KafkaException

settings = {"bootstrap.servers": "localhost:9092", "group.id": "shop", "auto.offset.reset": "earliest"}
with closing(Consumer(settings)) as consumer, suppress(KeyboardInterrupt):
    consumer.subscribe(["orders"])
    while True:
        for record in consumer.consume(timeout=1):
            if record.error():
                raise KafkaException(record.error())
            kind = dict(record.headers())["kind"]
            print(kind.decode(), record.key().decode(), record.value().decode())
