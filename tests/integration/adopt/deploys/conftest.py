import pytest

from tests.integration.adopt.deploys.application import Application
from tests.integration.adopt.own_table.conftest import shop  # noqa: F401 - a fixture


@pytest.fixture
def app(shop):  # noqa: F811
    return Application(shop)
