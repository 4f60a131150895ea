"""The scheduler of sinks whose messages end one by one. It has no thread of its own, and knows no database.

Start with `scheduler.py`. docs/internals/architecture.md has the rules.
"""
