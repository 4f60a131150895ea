"""Creates the topic "shop-events", unless it exists."""

from confluent_kafka.admin import AdminClient, NewTopic

admin = AdminClient({"bootstrap.servers": "localhost:9092"})
if "shop-events" not in admin.list_topics(timeout=30).topics:
    admin.create_topics([NewTopic("shop-events", num_partitions=3)])["shop-events"].result()
