"""Claims and settles messages. A claim reserves messages for one worker, and a settle records their outcomes.

Read `claim.py` first, then `queue.py` with its two subclasses: `row_queue.py` for sinks without order, and
`shard_queue.py` for order by key.

"Ready" in this package is the state `due`: the row's `run_at` is null, so it is in the index that claims read.
A "parked" message has `run_at = infinity`, so claims do not see it. To "unpark" a message is to make it ready again.
A sink's "rate" and "window" are its settings that limit the speed of sends and the backlog in the broker.
"""
