"""Sinks: adapters from a batch of messages to one broker. Of `relay`, they import only `private_parts`."""
