"""Priorities in an ordered sink that has no setting for them, while relays of a release run beside new ones."""

import json
from collections import defaultdict

import pytest

from tests.compat.deployment import deploy, in_stream
from tests.compat.releases import TREE, side_by_side
from tests.servers.base import wait_until

WRITE = """
insert into relay.outbox (kind, key, priority, payload)
select 'main.made', n % 70, (array['urgent', null, 'low'])[n % 3 + 1], json_build_array(n % 70, n)
  from generate_series(1, 900) n
"""


@pytest.mark.long
@side_by_side
def test_every_key_keeps_its_order(release, database_url, tmp_path, redis_url, redis_client):
    main = {"type": "redis-stream", "url": redis_url, "stream": "main", "order": "key", "rate": "100/s"}
    deployment = deploy(release, database_url, tmp_path, {"main": main})
    with deployment.relay(release):
        deployment.must(TREE, "migrate")
        with deployment.relay(TREE):
            deployment.sql(WRITE)
            wait_until(lambda: not deployment.count("outbox"), timeout=120)
    sent = defaultdict(list)
    for key, number in map(json.loads, in_stream(redis_client, "main")):
        sent[key].append(number)
    assert sent == {key: [number for number in range(1, 901) if number % 70 == key] for key in range(70)}
    assert deployment.count("paces", "shares is not null") == 1, "the new relay has taken turns"
