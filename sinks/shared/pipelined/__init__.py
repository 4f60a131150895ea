"""The common code of the RabbitMQ and NATS sinks. Both publish many messages on one connection without waiting, and the
broker answers each. Read `sink.py` first.
"""
