"""Polling: moves the rows of an adopted table to the outbox. Read `mover.py` first."""
