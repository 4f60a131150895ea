"""Uses of a sink's history of delivered messages: replaying it, seeding a new sink from it, and tracing a message.

A settle writes the history (`sql/claims/settle.sql`). The SQL function `relay.keep_history` manages its partitions.
"""
