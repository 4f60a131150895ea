"""What the sinks of several brokers share: the forms of a message, and the common code of similar brokers."""
