"""What the SQS and SNS sinks share: both send up to ten entries in a call, with the same limits and most errors.

A *destination* is a queue or a topic. Read `sink.py` first, then `entries.py` and `call_sender.py`.
"""
