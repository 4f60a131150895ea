"""Oban for Python, in an environment of its own."""

from pathlib import Path

from tests.servers.pythons import python_with

PACKAGES = (
    "oban==0.7.0",
    "orjson==3.13.0",
    "psycopg==3.3.11",
    "psycopg-binary==3.3.11",
    "psycopg-pool==3.3.4",
    "typing-extensions==4.16.0",
)
"""Oban and what its workers import, except erlpack. That needs a C++ compiler, and only encodes recorded results."""


def oban_python() -> Path:
    """An interpreter that has Oban. A program must put a placeholder for `erlpack` into `sys.modules`."""
    return python_with(None, "--no-deps", *PACKAGES)
