"""Installs the chart in a test's namespace, and checks that its relays deliver."""

from tests.kubernetes.conftest import PASSWORD, Namespace
from tests.kubernetes.helm import CHART, Helm
from tests.servers.base import wait_until
from tests.servers.redis import RedisServer

UPGRADE = ("upgrade", "--install", "relay", str(CHART), "--wait", "--timeout=240s")
DASHBOARD = {
    "enabled": True,
    "config": '[dashboard.users]\nteam = { password = "${file:/run/secrets/dashboard/team}" }\n',
    "secrets": ["dashboard"],
    "env": {"POD_IP": {"fieldRef": {"fieldPath": "status.podIP"}}},
    "ingress": {"enabled": True, "host": "relay.example.com"},
}
QUICK = {"replicas": 1, "minReadySeconds": 0, "readinessProbe": {"periodSeconds": 1}}


def config(*sinks: str, keys: str = "") -> str:
    """Sinks that each get the messages of their own name, in a stream of that name."""
    return "".join(
        f'[sinks.{name}]\ntype = "redis-stream"\nurl = "${{file:/run/secrets/redis/url}}"\n{keys}\n'
        f'[[routes]]\nkind = "{name}"\nsink = "{name}"\n'
        for name in sinks
    )


def values_for(namespace: Namespace, redis_url: str, *databases: str) -> dict:
    """The least that an installation needs here, with the Secrets that it names."""
    namespace.add_secret("redis", url=redis_url)
    namespace.add_secret("dashboard", team=PASSWORD)
    return {
        "image": {"repository": "outbox-relay"},
        "databases": [namespace.add_database(name) for name in databases],
        "config": config("events"),
        "secrets": ["redis"],
        "hooks": {"backoffLimit": 0},
        # All pods share this machine's network.
        "env": DASHBOARD["env"],
        "listenHost": "$(POD_IP)",
    }


def helm_in(namespace: Namespace, major: int = 4) -> Helm:
    return Helm(major, namespace.name, namespace.cluster.kubeconfig)


def assert_delivers(namespace: Namespace, database: str, redis: RedisServer, kind: str) -> None:
    with redis.client() as client:
        before = client.xlen(kind)
        namespace.sql(database, "select relay.publish(%s, '{}')", kind)
        wait_until(lambda: client.xlen(kind) == before + 1, what=f"the delivery of {kind}")


def sinks_of(namespace: Namespace, database: str) -> list[str]:
    return [name for (name,) in namespace.sql(database, "select name from relay.sinks order by name")]
