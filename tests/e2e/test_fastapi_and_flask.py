"""docs/writing/fastapi-and-flask.md as it stands: its migration, and its tests of its applications."""

from __future__ import annotations

import re
import sys

from alembic import command
from alembic.config import Config

from tests.e2e.test_write_examples import PAGES, run

FILE = re.compile(r"^```python\n# (\S+\.py)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def test_the_page(database_url, tmp_path):
    url = database_url.replace("postgresql:", "postgresql+psycopg:")
    command.init(Config(tmp_path / "alembic.ini"), str(tmp_path / "migrations"))
    for name, text in FILE.findall((PAGES / "fastapi-and-flask.md").read_text()):
        (tmp_path / name).write_text(text)
    alembic = Config()  # Without the file, whose logging settings would replace those of the tests.
    alembic.set_main_option("script_location", str(tmp_path / "migrations"))
    alembic.set_main_option("sqlalchemy.url", url)
    command.upgrade(alembic, "head")
    tests = sys.executable, "-m", "pytest", "-p", "no:django", "test_shop.py"
    run(*tests, cwd=tmp_path, DATABASE_URL=url, REDIS_URL="memory://", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
