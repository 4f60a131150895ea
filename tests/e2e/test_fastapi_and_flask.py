"""The example for FastAPI and Flask: its migration, and its tests of its three applications."""

from tests.harness.examples import REDIS_URL, Example


def test_the_page(database_url, tmp_path):
    env = {"DATABASE_URL": database_url.replace("://", "+psycopg://"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    example = Example("fastapi-and-flask", tmp_path, {REDIS_URL: "memory://"}, **env)
    migrate, *_, test = example.commands
    assert "6 passed" in example.run(migrate, test)
