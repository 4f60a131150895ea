"""Existing applications: their versions, brokers and serializers, and the relay in an environment of its own."""
