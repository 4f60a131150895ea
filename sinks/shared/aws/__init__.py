"""The common code of the SQS and SNS sinks. Both send up to ten entries per call, and share limits and most errors.

A *destination* is a queue or a topic. Read `sink.py` first, then `entries.py` and `call_sender.py`.
"""
