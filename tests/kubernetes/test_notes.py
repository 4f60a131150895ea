"""The chart's notes warn of settings that are unsafe for several databases to share."""

import re
import shutil

import pytest

from tests.harness.markdown import anchors
from tests.kubernetes.helm import CHART, ROOT, every_helm

INLINE = """
[sinks.orders]
topic = "orders"
rate = "100/s"
large_payloads = { bucket = "shop" }
[sinks.billing]
consume = { sink = "orders" }
[schedules.report]
cron = "@daily"
[adopt.events]
message_id = "id"
"""
TABLES = """
[sinks.billing.consume]
sink = "orders"
[sinks.orders.large_payloads]
bucket = "shop"
"""
SAFE = """
[sinks.orders]
topic = "orders-${SHARD}"  # rate = "100/s"
headers = { message_id = "{message_id}" }
large_payloads = { bucket = "shop", prefix = "${SHARD}" }
[sinks.billing]
consume = { sink = "orders" }
# [schedules.report]
[adopt.events]
message_id = { sql = "'${SHARD}:' || id" }
"""


@pytest.fixture
def chart(tmp_path):
    """The chart with its notes in an object, because `helm template` does not print them."""
    copy = shutil.copytree(CHART, tmp_path / "chart")
    notes = '{{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}'
    (copy / "templates/notes.yaml").write_text(f"kind: ConfigMap\nmetadata:\n  name: notes\ndata:\n  text: {notes}\n")
    return copy


@every_helm
@pytest.mark.parametrize(
    ("config", "shards", "expected"),
    [
        (INLINE, "abc", ["consume", "message_id", "schedule", "rate limit", "large_payloads"]),
        (INLINE, "a", []),
        (TABLES, "ab", ["consume", "large_payloads"]),
        (SAFE, "ab", []),
        (SAFE, "aa", ["consume", "message_id", "large_payloads"]),
    ],
    ids=["shared", "one database", "tables", "variables", "equal variables"],
)
def test_warnings(helm, chart, config, shards, expected):
    connections = {role: {"secret": role, "urlKey": "url"} for role in ("relay", "owner")}
    databases = [{"name": f"db{n}", "connections": connections, "env": {"SHARD": one}} for n, one in enumerate(shards)]
    values = {"image": {"repository": "registry.example.com/relay"}, "config": config, "databases": databases}
    notes = helm.render(values, chart=chart)["ConfigMap", "notes"]["data"]["text"]
    names = ", ".join(one["name"] for one in databases)
    assert re.findall(r"WARNING: the databases (.+) have the same (.+) setting", notes) == [
        (names, s) for s in expected
    ]
    assert set(re.findall(r"scaling\.md#(\S+)", notes)) <= anchors(ROOT / "docs/operations/scaling.md")
