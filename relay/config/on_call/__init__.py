"""The sections of the configuration for the person on call. Read `watchdog.py` first."""
