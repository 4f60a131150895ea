"""Converts a job's annotated arguments to plain JSON and back, using only the standard library."""
