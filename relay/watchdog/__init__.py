"""The watchdog ends sessions that hold vacuum back for longer than a rule allows. Read `watchdog.py` first.
Which sessions are never ended: `sql/watchdog/watchdog.sql`.
"""
