"""Evaluates the SQL of a custom table on copied and generated rows. Nothing is written, and no row is locked."""
