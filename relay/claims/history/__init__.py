"""What a settle keeps of delivered messages, for a sink with a history: `write.py`."""

from relay.claims.history.write import write_history

__all__ = ["write_history"]
