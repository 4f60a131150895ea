"""Code that several sinks share: message formats, and the base classes for similar brokers."""
