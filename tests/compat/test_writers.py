"""The budget of notifications beside a released relay, which knows nothing of it."""

from tests.compat.deployment import Deployment
from tests.compat.releases import TREE
from tests.harness.notifications import assert_unharmed
from tests.harness.pgbench import message
from tests.servers.base import wait_until
from tests.servers.postgres import new_cluster
from tests.servers.profile import CLOUD


def test_writers_are_not_harmed_and_all_is_delivered(release, tmp_path):
    with new_cluster(in_memory=True) as cluster, cluster.run(**CLOUD.postgres):
        deployment = Deployment(release, cluster.url(), tmp_path)
        deployment.configure({"main": {"type": "memory", "batch_messages": 500}})
        deployment.must(release, "migrate")
        deployment.must(release, "apply")
        with deployment.relay(release):
            wait_until(lambda: deployment.count("relays", "idle_until > now()"))
            deployment.must(TREE, "migrate")
            assert_unharmed(deployment.url, tmp_path, message())
            wait_until(lambda: deployment.count("outbox") == 0, timeout=180)
