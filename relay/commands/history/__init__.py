"""`relay replay` (`replay.py`) and `relay trace` (`trace.py`)."""
