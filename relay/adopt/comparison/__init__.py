"""The database side of `relay compare`: sample messages, and the steps for switching from Debezium."""
