"""A local sink's second source of messages: a broker. Start with `consumer.py`."""
