"""What `relay config check` finds in a BullMQ sink."""

import pytest

from tests.unit.configured import DATABASE, problems

HEAD = DATABASE + '[sinks.jobs]\ntype = "bullmq"\n'
URL = 'url = "redis://redis/0"\n'


@pytest.mark.parametrize(
    ("keys", "key"),
    [
        (URL + 'queue = "shop:{kind}"', "queue"),
        (URL + 'queue = "{header.queue:a:b}"', "queue"),
        (URL + 'job_options = { jobId = "a" }', "job_options.jobId"),
        (URL + "job_options = { priority = 2097152 }", "job_options.priority"),
        (URL + 'job_options = { backoff = { type = "fixed", dealy = 1 } }', "job_options.backoff"),
        (URL + 'order = "key"\njob_options = { lifo = true }', "job_options"),
        (URL + "window = { depth = 10 }", "window.queues"),
        (URL + 'window = { depth = 10, queues = ["a:b"] }', "window.queues"),
        ('url = "redis+cluster://redis"\nqueue = "mail"', "prefix"),
        ('url = "redis+cluster://redis"\nqueue = "{{mail}}"\nprefix = "{}"', "prefix"),
        ('url = "redis+cluster://redis"\nwindow = { memory = "80%" }', "window.queues"),
    ],
)
def test_a_mistake_is_named_once(tmp_path, keys, key):
    (found,) = problems(tmp_path, HEAD + keys)
    assert f"sinks.jobs.{key}" in found
