"""Whether a relay is alive, and whether it can make progress. Read `checks.py` first."""
