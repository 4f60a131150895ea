"""BullMQ jobs on Redis. Read `sink.py` first, then `jobs.py` and `add_jobs.lua`. `cluster.py` is for Redis Cluster."""
