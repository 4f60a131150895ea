"""Commands for messages that wait: `relay messages` (`messages.py`, read it first, with the filters of `choosing.py`),
`relay hold`, `holds` and `release-hold` (`holds.py`), and `relay audit` (`audit.py`), which lists what was changed.
"""
