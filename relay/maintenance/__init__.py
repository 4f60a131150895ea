"""Periodic database jobs, one in each module. Read `job.py` first.

Every relay runs every job for all sinks, from `relay/process/maintenance.py`. The statements skip rows that another
relay has locked, so no leader is needed.
"""
