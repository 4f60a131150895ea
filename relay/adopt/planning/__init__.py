"""Planning: finds the queues in a database, and proposes their configuration. A running relay uses none of it."""
