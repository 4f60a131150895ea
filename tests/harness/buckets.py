"""A bucket for large payloads, and the consumers that read from it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from sinks.large_payloads import resolve
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.sink import LargePayloadSink
from tests.servers.moto import KEYS, REGION
from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars


class Bucket:
    """A new bucket in moto."""

    def __init__(self, moto):
        self.moto = moto
        self.name = moto.new_bucket()

    def table(self, port=None, **keys):
        """A sink's `large_payloads` that leads here, or to a proxy at `port`."""
        return {"bucket": self.name, "client": {**self.moto.client(port), "region_name": REGION}, **keys}

    def before(self, sink, port=None, **keys):
        """A context manager of `sink` behind its wrapper."""
        return closing(LargePayloadSink(sink, LargePayloads(**self.table(port, **keys))))

    def objects(self):
        return self.moto.keys(self.name)

    def resolve(self, body, headers):
        return resolve(body, headers, self.moto.s3, bucket=self.name)


def _environment(sqs_url, s3_url):
    return {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
        **{name.upper(): value for name, value in KEYS.items()},
        "AWS_DEFAULT_REGION": REGION,
        "AWS_REGION": REGION,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": sqs_url,
        "AWS_ENDPOINT_URL_S3": s3_url,
    }


def java_client_reads(sqs_url, s3_url, *arguments):
    """The finished process of `ExtendedClient.java`."""
    jars = maven_jars("com.amazonaws:amazon-sqs-java-extended-client-lib:2.1.2")
    source = Path(__file__).parents[1] / "servers" / "ExtendedClient.java"
    argv = [java_program(), *CHEAP_JAVA, "-cp", f"{jars}/*", source, sqs_url, s3_url, *arguments]
    return subprocess.run(
        argv, env=_environment(sqs_url, s3_url), capture_output=True, text=True, timeout=200, check=False
    )


def extended_client_reads(sqs_url, s3_url, *queues, timeout=100):
    """Empty these queues with Amazon's extended client. For each: its messages' `attributes` and `sha256` in order."""
    environment = _environment(sqs_url, s3_url)
    argv = [sys.executable, "-I", str(Path(__file__).parents[1] / "servers" / "extended_client.py"), *queues]
    return json.loads(subprocess.run(argv, env=environment, stdout=subprocess.PIPE, timeout=timeout, check=True).stdout)


def bucket_settings(receiver, **client):
    return {"bucket": "payloads", "client": {**KEYS, "region_name": REGION, "endpoint_url": receiver.url, **client}}
