"""What relays do for messages that wait: they expire them, and release them when a hold has ended. Read `upkeep.py`
first. An operator's side is in `relay/admin/`; the locks are explained in `sql/migrations/`, in the file `waiting`.
"""
