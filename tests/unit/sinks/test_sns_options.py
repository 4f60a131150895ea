"""What `relay config check` finds in an SNS sink."""

import pytest

from tests.unit.configured import DATABASE, problems, settings

HEAD = DATABASE + '[sinks.events]\ntype = "sns"\n'
TOPIC = 'topic = "arn:aws:sns:eu-west-1:123456789012:%s"\n'
ORDERED = TOPIC % "{kind}.fifo" + 'order = "key"\n'


@pytest.mark.parametrize(
    ("keys", "key", "words"),
    [
        ('topic = "orders"', "topic", "ARN"),
        ('topic = "{header.arn}"', "topic", "placeholders only in the name"),
        ('topic = "arn:aws:sns:{key}:123456789012:a"', "topic", "placeholders only in the name"),
        (TOPIC % "shop.{kind}", "topic", "letters, digits"),
        (TOPIC % "{header.topic:a b}", "topic", "letters, digits"),
        (TOPIC % "a" + 'order = "key"', "order", "standard topic"),
        (ORDERED + 'group = "{kind}"', "group", "within one group"),
        (TOPIC % "a" + 'client = { region_name = "us-east-1" }', "client.region_name", "eu-west-1"),
    ],
)
def test_a_mistake_is_named_once(tmp_path, keys, key, words):
    (found,) = problems(tmp_path, HEAD + keys)
    assert f"sinks.events.{key}" in found
    assert words in found


def test_a_group_may_be_made_of_the_key(tmp_path):
    assert settings(tmp_path, HEAD + ORDERED + 'group = "{sink}-{key}"').sinks["events"].ordered


@pytest.mark.parametrize(("name", "seconds"), [("a", None), ("{kind}-a", None), ("a.fifo", 300), ("{kind}", 300)])
def test_a_requeue_knows_whether_the_topic_may_drop_duplicates(tmp_path, name, seconds):
    sink = settings(tmp_path, HEAD + TOPIC % name).sinks["events"]
    assert sink.sink_class.deduplication_s(sink.options) == seconds
