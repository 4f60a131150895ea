"""Commands for the person on call. Read `watchdog.py` first."""
