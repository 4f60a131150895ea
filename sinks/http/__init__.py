"""HTTP endpoints and webhooks, one POST for each message. Read `sink.py` first, then `client.py`."""
