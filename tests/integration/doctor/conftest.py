from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.doctor.system import System
from tests.servers.postgres import migrate, new_cluster, new_database


@pytest.fixture(scope="session")
def quiet_server() -> Iterator[str]:
    """The doctor sees all roles and settings of a server, so its tests share none with other tests."""
    with new_cluster() as cluster, cluster.run(wal_level="logical", timezone="UTC"):
        yield cluster.url()


@pytest.fixture(scope="session")
def quiet_template(quiet_server: str) -> Iterator[str]:
    with new_database(quiet_server) as url:
        migrate(url)
        yield url.rpartition("/")[2]


@pytest.fixture
def system(quiet_server: str, quiet_template: str, tmp_path: Path) -> Iterator[System]:
    """Migrated and applied, with one sink in memory."""
    with new_database(quiet_server, quiet_template) as url:
        own = System(url, tmp_path)
        own.configure()
        yield own
        own.drop_roles()
