"""Creates the topic "orders", unless it exists."""

from confluent_kafka.admin import AdminClient, NewTopic

admin = AdminClient({"bootstrap.servers": "localhost:9092"})
if "orders" not in admin.list_topics(timeout=30).topics:
    admin.create_topics([NewTopic("orders", num_partitions=3)])["orders"].result()
