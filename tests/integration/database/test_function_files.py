"""`sql/functions/` and the migrations define the same functions."""

import re
import shutil

import psycopg

from relay.basics.statements import folder
from relay.database import migrations
from release import function_files

GENERATED = ["route", "group_of", "schema_version"]


def test_the_migrations_have_every_function_as_its_file_has_it(relay_database_url):
    with psycopg.connect(relay_database_url) as conn:
        assert function_files.changed(conn) == [], "run: make schema"
        there = conn.execute("select proname from pg_proc where pronamespace = 'relay'::regnamespace").fetchall()
    written = [re.search(r"relay\.(\w+)", text)[1] for text in function_files.definitions()]
    assert sorted(written + GENERATED) == sorted(name for (name,) in there)


def test_an_edit_goes_into_the_next_migration_and_leaves_the_rest_alone(database_url, tmp_path, monkeypatch):
    released = migrations.migrations()
    copy = shutil.copytree(folder(), tmp_path / "sql")
    for module in (migrations, function_files):
        monkeypatch.setattr(module, "folder", lambda: copy)

    def edit(old, new):
        file = copy / "functions" / "consume.sql"
        file.write_text(file.read_text().replace(old, new))
        function_files.write_migration(database_url, released[-1].version)
        assert migrations.migrations()[: len(released)] == released
        return migrations.migrations()[len(released) :]

    assert edit("-- Digests are", "-- The digests are") == []
    (first,) = edit("30 days", "31 days")
    assert re.findall(r"create or replace function relay\.(\w+)", first.text) == ["first_delivery"]
    (copy / "migrations" / f"{first}.sql").write_text(f"select 1;\n{first.text}select 2;\n")
    (second,) = edit("31 days", "32 days")
    assert second.text == f"select 1;\n{first.text.replace('31 days', '32 days')}select 2;\n"
