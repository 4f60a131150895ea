"""Amazon SNS, standard and FIFO topics, ten messages a call. The code shared with SQS is in `sinks.shared.aws`."""
