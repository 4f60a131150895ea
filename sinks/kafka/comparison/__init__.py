"""`relay compare` for Kafka: compares the records that the relay would send for sampled rows ("ours") with the records
that the existing producer has sent for them ("theirs").
"""
