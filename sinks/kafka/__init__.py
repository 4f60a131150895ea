"""The Kafka sink: at least once with an idempotent producer, or exactly once with transactions (`transactions.py`).

Start at `sink.py`. `records.py` maps a message to a record.
"""
