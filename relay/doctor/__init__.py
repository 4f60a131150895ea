"""`relay doctor`: checks of the database, the configuration and the brokers, which change nothing. Read `checks.py`
first; `kinds.toml` says of each finding why it matters and what to do.
"""
