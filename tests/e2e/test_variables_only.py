"""The manual's recipe for ECS: its variables and commands deliver a message without a configuration file."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.examples import BLOCK, ROOT


@pytest.mark.long
def test_the_variables_of_the_container_definition_are_enough(database_url, sqs_stub, tmp_path):
    blocks = BLOCK.findall((ROOT / "docs/operations/deploy.md").read_text())
    container, prepare = (json.loads(text) for language, text in blocks if language == "json")
    env = {one["name"]: one["value"] for one in container["environment"]} | {
        container["secrets"][0]["name"]: database_url,
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "AWS_ENDPOINT_URL_SQS": sqs_stub.url,
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    for command in (prepare, ["relay", "publish", "order.paid", "[42]"], ["relay", "run", "--drain"]):
        subprocess.run(command, cwd=tmp_path, env=env, check=True)
    assert sqs_stub.bodies("orders") == ["[42]"]
