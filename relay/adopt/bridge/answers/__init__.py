"""Turns the user's SQL for each of a bridge's three facts into settings.

Unreadable SQL raises `UsageError`, and SQL that does not fit the table raises `ActionRequired`.
"""
