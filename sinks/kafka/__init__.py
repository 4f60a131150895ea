"""The Kafka sink: at least once with an idempotent producer, or exactly once with transactions (`transactions.py`).

Start at `sink.py`. `records.py` maps a message to a record.
"""

from sinks.basics.deprecation import moved

__getattr__ = moved(
    __name__, {"KafkaSink": "sinks.kafka.sink:KafkaSink", "KafkaOptions": "sinks.kafka.options:KafkaOptions"}
)
