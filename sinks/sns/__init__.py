"""Amazon SNS, standard and FIFO topics, ten messages a call. What it shares with SQS is in `sinks.shared.aws`."""
