"""The watchdog ends sessions that hold vacuum back for longer than a rule allows. Read `watchdog.py` first.
`sql/watchdog/watchdog.sql` defines which sessions are never ended.
"""
