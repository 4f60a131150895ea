"""Amazon SQS, standard and FIFO queues, ten messages a call. The code shared with SNS is in `sinks.shared.aws`."""
