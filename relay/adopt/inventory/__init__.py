"""Counts and samples the rows of an adopted table, for the inventory, the status and the plan. It only reads."""
