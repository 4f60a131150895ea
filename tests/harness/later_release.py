"""Lets a test add upgrades to this release."""

import shutil

from relay.basics.statements import folder
from relay.database.migrations import migrations


def later_release(tmp_path, monkeypatch):
    """Return a function that adds an upgrade with a text, and returns that upgrade."""
    copy = shutil.copytree(folder(), tmp_path / "release")
    monkeypatch.setattr("relay.database.migrations.folder", lambda: copy)

    def add(text):
        (copy / "upgrades" / f"{migrations()[-1].version + 1:04}_more.sql").write_text(text)
        return migrations()[-1]

    return add
