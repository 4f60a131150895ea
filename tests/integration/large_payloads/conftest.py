import pytest

from tests.harness.buckets import Bucket
from tests.integration.doctor.system import System
from tests.servers.base import LOCALHOST
from tests.servers.proxy import FaultProxy


@pytest.fixture
def bucket(moto):
    return Bucket(moto)


@pytest.fixture
def proxy(moto):
    """A way to the storage that can fail."""
    with FaultProxy(LOCALHOST, moto.port) as proxy:
        yield proxy


@pytest.fixture
def system(relay_database_url, tmp_path):
    return System(relay_database_url, tmp_path)
