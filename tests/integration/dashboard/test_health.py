"""The dashboard's health paths, as load balancers ask for them."""

import socket
from urllib.parse import urlsplit


def test_only_the_health_paths_answer_an_unlisted_host(stage):
    with stage.serve(path_prefix="/relay") as served:
        client, host = served.stranger(), {"Host": "192.0.2.7:8090"}
        for path in ("/healthz", "/livez", "/readyz", "/relay/healthz", "/healthz?from=balancer"):
            answer = client.get(path, headers=host, allow_redirects=False)
            assert (answer.status_code, answer.text, answer.headers.get("Set-Cookie")) == (200, "ok\n", None)
        for path in ("/", "/login", "/static/healthz", "/healthz/x"):
            assert client.get(path, headers=host).status_code == 400
        # HAProxy's check has no Host at all, and its default method is OPTIONS.
        address = urlsplit(client.base)
        for method in ("OPTIONS", "HEAD"):
            with socket.create_connection((address.hostname, address.port), timeout=30) as connection:
                connection.sendall(f"{method} /healthz HTTP/1.0\r\n\r\n".encode())
                assert connection.recv(12) == b"HTTP/1.1 200"
