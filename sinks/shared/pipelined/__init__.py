"""What the sinks for RabbitMQ and NATS share. Both publish many messages on one connection without waiting, and the
broker answers each. Read `sink.py` first.
"""
