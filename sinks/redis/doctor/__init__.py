"""What `relay doctor` checks in Redis. Read `checks.py`."""
