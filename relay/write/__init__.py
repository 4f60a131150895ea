"""The API for applications: write messages (`outbox.py`, the place to start) and consume them once (`consumer.py`).

This package uses the application's connection, and needs only the standard library.
"""
