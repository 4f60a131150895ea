"""Where a Docker engine answers, the tests start their servers through testcontainers.

The engine here has no network, so its image of Redis is made of the program that the other tests run. The images of
Docker Hub are not proven.
"""

import os
import re
import subprocess
import sys
import tarfile
import time

import pytest

from tests.servers.docker import ROOT, new_engine
from tests.servers.redis import DEFAULT_VERSION, find_redis

pytestmark = pytest.mark.long

TEST = f"tests/integration/redis/test_stream.py::test_fields_of_an_entry[{DEFAULT_VERSION}]"
"""Only this version has an image here, and the others cannot be downloaded without a network."""


def test_a_test_of_a_sink_gets_its_redis_from_testcontainers(tmp_path):
    (program,) = find_redis(DEFAULT_VERSION)
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", program], text=True))
    with tarfile.open(tmp_path / "image.tar", "w", dereference=True) as archive:
        for file in (program, *libraries):
            archive.add(file, os.path.normpath(file))
    with new_engine(publishes_ports=True) as docker:
        command = f'CMD ["{program}", "--protected-mode", "no"]'
        docker("import", "--change", command, str(tmp_path / "image.tar"), DEFAULT_VERSION)
        others = {name: value for name, value in os.environ.items() if not name.startswith(("RELAY_", "PYTEST_"))}
        argv = [*docker.beside, sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", TEST]
        subprocess.run(argv, cwd=ROOT, env=others | {"DOCKER_HOST": docker.command[-1]}, check=True, timeout=200)
        period = ["--since", "1h", "--until", str(time.time())]
        events = docker("events", *period, "--filter", "label=org.testcontainers", "--format", "{{.Action}}").split()
        assert (events.count("start"), events[-1:]) == (1, ["destroy"])
