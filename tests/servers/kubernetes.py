"""Helm and a Kubernetes control plane from conda-forge: etcd, the API server and the controllers, without nodes."""

from __future__ import annotations

import json
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import requests

from tests.servers.base import LOCALHOST, free_port, port_open, run_server
from tests.servers.certificates import certificate
from tests.servers.packages import conda_program

HELM_VERSIONS = {3: "3.15.1", 4: "4.2.0"}
KUBERNETES_VERSION = "1.34.3"
ETCD_VERSION = "3.4.16"
CONTROLLERS = ("deployment", "replicaset", "job", "disruption", "serviceaccount", "garbage-collector")


def helm_program(major: int = 4) -> Path:
    return conda_program("helm", "kubernetes-helm", HELM_VERSIONS[major])


@dataclass(frozen=True)
class Cluster:
    """A running control plane, with an administrator's credentials."""

    url: str
    token: str
    certificate: Path
    kubeconfig: Path

    def request(self, method: str, path: str, body: Any = None, **parameters: str) -> requests.Response:
        """The API server's answer, whatever its status. A PATCH is a JSON merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        with requests.Session() as session:
            session.trust_env = False
            return session.request(
                method,
                self.url + path,
                params=parameters,
                json=body,
                headers={"Authorization": f"Bearer {self.token}", "Content-Type": kind},
                verify=str(self.certificate),
                timeout=60,
            )

    def __call__(self, method: str, path: str, body: Any = None, **parameters: str) -> Any:
        """The document of an answer; the request must succeed."""
        answer = self.request(method, path, body, **parameters)
        assert answer.ok, f"{method} {path}: {answer.text}"
        return answer.json()


@contextmanager
def run_cluster() -> Iterator[Cluster]:
    """Run a control plane on the loopback interface for the length of a `with` block.

    Raises:
        ServerUnavailable: its programs cannot be had here.
    """
    etcd = conda_program("etcd", "etcd", ETCD_VERSION)
    api_server = conda_program("kube-apiserver", "kubernetes-server", KUBERNETES_VERSION)
    with tempfile.TemporaryDirectory(prefix="relay-test-kubernetes-") as name, ExitStack() as running:
        folder = Path(name)
        public, private = certificate(folder)
        api_port, etcd_port = free_port(), free_port()
        cluster = Cluster(f"https://{LOCALHOST}:{api_port}", secrets.token_hex(16), public, folder / "kubeconfig")
        _write_kubeconfig(cluster)
        (folder / "tokens").write_text(f"{cluster.token},admin,admin,system:masters\n")

        clients, peers = f"http://{LOCALHOST}:{etcd_port}", f"http://{LOCALHOST}:{free_port()}"
        argv = [
            etcd,
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        ]
        running.enter_context(run_server(argv, ready=lambda: port_open(etcd_port)))

        argv = [
            api_server,
            f"--etcd-servers={clients}",
            f"--bind-address={LOCALHOST}",
            f"--advertise-address={LOCALHOST}",
            f"--secure-port={api_port}",
            "--endpoint-reconciler-type=none",  # It refuses a loopback address.
            f"--tls-cert-file={public}",
            f"--tls-private-key-file={private}",
            f"--token-auth-file={folder}/tokens",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={cluster.url}",
            f"--service-account-key-file={public}",
            f"--service-account-signing-key-file={private}",
            "--service-cluster-ip-range=10.0.0.0/24",
        ]
        server = running.enter_context(
            run_server(argv, ready=lambda: port_open(api_port) and cluster.request("GET", "/readyz").ok, timeout=180)
        )
        running.callback(server.kill)  # A graceful stop takes seconds, and nothing is kept.

        argv = [
            api_server.with_name("kube-controller-manager"),
            f"--kubeconfig={cluster.kubeconfig}",
            f"--controllers={','.join(f'{name}-controller' for name in CONTROLLERS)}",
            f"--flex-volume-plugin-dir={folder}/plugins",
            "--leader-elect=false",
            "--secure-port=0",
        ]
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        running.enter_context(run_server(argv, ready=lambda: cluster.request("GET", account).ok, timeout=180))
        yield cluster


def _write_kubeconfig(cluster: Cluster) -> None:
    server = {"server": cluster.url, "certificate-authority": str(cluster.certificate)}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": cluster.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    cluster.kubeconfig.touch(0o600)
    cluster.kubeconfig.write_text(json.dumps(document))
