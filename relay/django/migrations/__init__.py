"""The app's migrations: one for each file in `sql/upgrades/`, with its name. They are made when Django imports them.

So a new SQL file needs no Python file, and `migrate --check` and `showmigrations` still see that an upgrade is due.
"""

import sys
from collections.abc import Iterator
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from django.db import migrations

from relay.basics.statements import folder
from relay.database.migrations import migrations as sql_files
from relay.django.schema import upgrade


def _upgrade(apps: Any, schema_editor: Any) -> None:
    # The first unapplied migration applies all files, because a release's grants fit only its newest schema.
    if schema_editor.connection.vendor == "postgresql":
        upgrade(schema_editor.connection)


class _Importer(Loader):
    """The finder and loader of this package's modules."""

    def __init__(self) -> None:
        self._names = [str(file) for file in sql_files()]

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        """List the modules for `pkgutil.iter_modules`, by which Django finds migrations."""
        return ((prefix + name, False) for name in self._names)

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname.rpartition(".")[2] in self._names else None

    def exec_module(self, module: ModuleType) -> None:
        migration_name = module.__name__.rpartition(".")[2]
        earlier_names = self._names[: self._names.index(migration_name)]
        module.__file__ = str(folder() / "upgrades" / f"{migration_name}.sql")  # Linters of migrations read it.

        class Migration(migrations.Migration):
            atomic = False  # Indexes are built concurrently.
            dependencies = tuple(("relay", name) for name in earlier_names[-1:])
            # Unapplying keeps the schema, and so the messages.
            operations = (migrations.RunPython(_upgrade, migrations.RunPython.noop),)

        vars(module)["Migration"] = Migration


_IMPORTER: Any = _Importer()


def _importer_of(path: str) -> Any:
    if path not in __path__:
        raise ImportError(path)
    return _IMPORTER


sys.path_hooks.insert(0, _importer_of)
sys.path_importer_cache.pop(__path__[0], None)
