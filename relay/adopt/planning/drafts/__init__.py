"""Infers the settings of a custom table from its columns and sample rows. Read `drafting.py` first."""
