"""`relay audit` (`audit.py`): who changed what."""
