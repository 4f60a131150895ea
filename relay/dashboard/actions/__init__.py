"""Actions: counted, confirmed, then run by a thread. Read `kinds.py` first; `runner.py` has the threads."""
