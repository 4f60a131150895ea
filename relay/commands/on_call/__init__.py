"""Commands for the person on call. Read `doctor.py` first."""
