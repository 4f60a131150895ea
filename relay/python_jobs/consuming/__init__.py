"""Consumes jobs from a broker, as a local sink's second source besides the outbox. Start with `fetcher.py`."""
