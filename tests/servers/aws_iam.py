"""Servers that check IAM tokens as RDS and MSK do: they recompute the Signature Version 4, and check its expiry.

The signature is computed here from its specification, not by botocore. Nothing connects to AWS.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import ssl
import struct
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, urlsplit

from tests.servers.base import LOCALHOST, free_port
from tests.servers.certificates import certificate
from tests.servers.kafka import JARS, KafkaCluster, new_cluster
from tests.servers.packages import java_program, maven_jars, run_quietly
from tests.servers.serving import serving

REGION = "eu-central-1"
KEYS = {"FIRSTKEY": "first-secret", "SECONDKEY": "second-secret"}
SSL_REQUEST = (80877103).to_bytes(4)


def environment(folder: Path, key: str | None = "FIRSTKEY") -> dict[str, str]:
    """Return variables that give AWS's libraries a dummy key, or none, and keep them away from every other source."""
    return {
        "AWS_ACCESS_KEY_ID": key or "",
        "AWS_SECRET_ACCESS_KEY": KEYS.get(key or "", "wrong-secret"),
        "AWS_SESSION_TOKEN": "dummy/session+token=",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": f"http://{LOCALHOST}:{free_port()}",
        "AWS_CONFIG_FILE": str(folder / "aws-config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(folder / "aws-credentials"),
        "BOTO_CONFIG": str(folder / "boto"),
    }


@dataclass
class Iam:
    """Checks presigned URLs, and keeps the results."""

    lifetime_s: float = 900
    """Seconds for which a token is accepted at most. Tests shorten it instead of waiting for 15 minutes."""
    accepted: list[dict[str, str]] = field(default_factory=list)
    """The parameters of each accepted token."""
    refused: list[str] = field(default_factory=list)
    """The reason of each refusal."""

    def check(self, url: str, service: str, host: str, expected: dict[str, str]) -> bool:
        parts = urlsplit(url)
        query = dict(parse_qsl(parts.query))
        try:
            problem = self._problem(query, service, host, expected) if parts.netloc == host else "another host"
        except KeyError, ValueError:
            problem = "not a token of a known key"
        if problem:
            self.refused.append(problem)
        else:
            self.accepted.append(query)
        return not problem

    def _problem(self, query: dict[str, str], service: str, host: str, expected: dict[str, str]) -> str | None:
        key_id, stamp = query["X-Amz-Credential"].partition("/")[0], query["X-Amz-Date"]
        scope = [stamp[:8], REGION, service, "aws4_request"]
        signed = sorted(pair for pair in query.items() if pair[0] not in {"X-Amz-Signature", "User-Agent"})
        canonical = "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in signed)
        request = f"GET\n/\n{canonical}\nhost:{host}\n\nhost\n{hashlib.sha256().hexdigest()}"
        text = f"AWS4-HMAC-SHA256\n{stamp}\n{'/'.join(scope)}\n{hashlib.sha256(request.encode()).hexdigest()}"
        digest = f"AWS4{KEYS[key_id]}".encode()
        for part in [*scope, text]:
            digest = hmac.digest(digest, part.encode(), "sha256")
        if digest.hex() != query["X-Amz-Signature"]:
            return "wrong signature"
        if time.time() - datetime.fromisoformat(stamp).timestamp() > min(int(query["X-Amz-Expires"]), self.lifetime_s):
            return "expired"
        return None if expected.items() <= query.items() else "another action or user"


@contextmanager
def msk(iam: Iam) -> Iterator[KafkaCluster]:
    """Run a Kafka broker whose SASL listener takes only OAUTHBEARER, and passes each login's token to `iam`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            url = base64.urlsafe_b64decode(self.rfile.read(int(self.headers["Content-Length"])) + b"==").decode()
            host, action = f"kafka.{REGION}.amazonaws.com", {"Action": "kafka-cluster:Connect"}
            self.send_response(204 if iam.check(url, "kafka-cluster", host, action) else 403)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    jars = maven_jars(*JARS)
    with tempfile.TemporaryDirectory() as classes, serving(ThreadingHTTPServer((LOCALHOST, 0), Handler), "iam") as port:
        source = Path(__file__).with_name("IamTokenCheck.java")
        run_quietly(
            java_program("javac"), "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", f"{jars}/*", "-d", classes, source
        )
        prefix = "listener.name.sasl_plaintext.oauthbearer.sasl"
        module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
        url = f"http://{LOCALHOST}:{port}/"
        settings = {
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            f"{prefix}.server.callback.handler.class": "IamTokenCheck",
            f"{prefix}.jaas.config": f'{module} required url="{url}" unsecuredLoginStringClaim_sub="broker";',
            "super.users": "User:ANONYMOUS;User:iam",
        }
        with new_cluster(plugins=Path(classes), **settings) as cluster:
            yield cluster


class Rds:
    """A TLS proxy for a PostgreSQL that trusts everybody. It demands a password, which must be an IAM token."""

    def __init__(self, iam: Iam, upstream: str, folder: Path) -> None:
        self.port = free_port()
        self.applications: list[str] = []
        """The `application_name` of each accepted connection."""
        self.refuses_options = False
        """Refuse the startup parameter `options`, as RDS Proxy does."""
        self._iam = iam
        self._upstream = urlsplit(upstream)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(*certificate(folder))
        self._ready = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), name="rds", daemon=True)

    def url(self, user: str = "postgres") -> str:
        return f"postgresql://{user}@{LOCALHOST}:{self.port}{self._upstream.path}"

    def __enter__(self) -> Rds:
        self._thread.start()
        assert self._ready.wait(30)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    async def _run(self) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        server = await asyncio.start_server(self._serve, LOCALHOST, self.port)
        self._ready.set()
        await self._stop.wait()
        server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
                if startup := await self._log_in(reader, writer):
                    await self._forward(startup, reader, writer)
        finally:
            writer.transport.abort()

    async def _log_in(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes | None:
        """Return the client's startup message if its token is valid."""
        if await _packet(reader) != SSL_REQUEST:
            self._iam.refused.append("no TLS")
            return None
        writer.write(b"S")
        await writer.start_tls(self._tls)
        startup = await _packet(reader)
        words = startup[4:].decode(errors="replace").split("\0")
        parameters = dict(zip(words[::2], words[1::2], strict=False))
        if self.refuses_options and "options" in parameters:
            text = "Feature not supported: RDS Proxy currently doesn't support command-line options."
            return await _refuse(reader, writer, "0A000", text)
        writer.write(b"R" + struct.pack("!ii", 8, 3))  # AuthenticationCleartextPassword
        await reader.readexactly(1)
        token, user = (await _packet(reader))[:-1].decode(), parameters["user"]
        if self._iam.check(
            f"https://{token}", "rds-db", f"{LOCALHOST}:{self.port}", {"Action": "connect", "DBUser": user}
        ):
            self.applications.append(parameters.get("application_name", ""))
            return startup
        return await _refuse(reader, writer, "28000", f'PAM authentication failed for user "{user}"')

    async def _forward(self, startup: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection(self._upstream.hostname, self._upstream.port)
        try:
            to_server.write((len(startup) + 4).to_bytes(4) + startup)
            await asyncio.gather(_pump(reader, to_server), _pump(from_server, writer), return_exceptions=True)
        finally:
            to_server.transport.abort()


async def _refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, state: str, text: str) -> None:
    error = f"SFATAL\0VFATAL\0C{state}\0M{text}\0\0".encode()
    writer.write(b"E" + (len(error) + 4).to_bytes(4) + error)
    await reader.read()


async def _packet(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()
