"""SeaweedFS, a real S3-compatible storage, over HTTP and HTTPS. It checks signatures, checksums and policies."""

import json
import signal
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

import boto3
from botocore.config import Config

from tests.servers.base import LOCALHOST, free_port, port_open, run_server
from tests.servers.certificates import new_certificates
from tests.servers.moto import KEYS, REGION
from tests.servers.packages import conda_program

VERSION = "4.18"


class SeaweedFs(NamedTuple):
    clients: dict[str, dict[str, str]]
    """The table `large_payloads.client` for "http" and for "https"."""
    s3: Any


@contextmanager
def run_seaweedfs(folder):
    certificates = new_certificates(folder)
    keys = {"accessKey": KEYS["aws_access_key_id"], "secretKey": KEYS["aws_secret_access_key"]}
    identity = {"name": "tests", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    flags = {
        "dir": folder,
        "ip": LOCALHOST,
        "ip.bind": LOCALHOST,
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 64,
        "volume.max": 500,
        "volume.minFreeSpace": "100MiB",
        "filer.localSocket": "filer.sock",
        "s3": "true",
        "s3.config": folder / "s3.json",
        "s3.localSocket": "s3.sock",
        "s3.cert.file": certificates.cert_file,
        "s3.key.file": certificates.key_file,
        "s3.port.https": free_port(),
        "s3.port.iceberg": 0,
        **{f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")},
    }
    common = {**KEYS, "region_name": REGION, "verify": certificates.ca_file}
    ports = {"http": flags["s3.port"], "https": flags["s3.port.https"]}
    clients = {scheme: {**common, "endpoint_url": f"{scheme}://{LOCALHOST}:{port}"} for scheme, port in ports.items()}
    argv = [
        conda_program("weed", "seaweedfs", VERSION),
        "server",
        *(f"-{name}={value}" for name, value in flags.items()),
    ]
    with (
        closing(boto3.Session().client("s3", **clients["https"], config=Config(retries={"max_attempts": 0}))) as s3,
        run_server(
            argv,
            ready=lambda: port_open(ports["http"]) and s3.list_buckets(),
            timeout=180,
            env={"WEED_S3_SSE_KEY": "the key of the tests"},
            cwd=folder,
            stop_signal=signal.SIGKILL,
        ),
    ):
        yield SeaweedFs(clients, s3)
