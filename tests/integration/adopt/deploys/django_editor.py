"""Applies one of `OPERATIONS` to the table `jobs` with Django's schema editor. Arguments: the database, and a name."""

import sys

import django
from django.conf import settings
from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState
from psycopg.conninfo import conninfo_to_dict

MODEL = migrations.CreateModel(
    "Job",
    [
        ("id", models.AutoField(primary_key=True)),
        ("kind", models.CharField(max_length=80)),
        ("note", models.CharField(max_length=80, null=True)),
        ("remark", models.TextField(null=True)),
    ],
    {"db_table": "jobs"},
)
OPERATIONS = {
    "add": migrations.AddField("Job", "tenant", models.IntegerField(default=7)),
    "remove": migrations.RemoveField("Job", "remark"),
    "rename": migrations.RenameField("Job", "note", "memo"),
    "rename_kind": migrations.RenameField("Job", "kind", "task"),
    "bigint": migrations.AlterField("Job", "id", models.BigAutoField(primary_key=True)),
    "text": migrations.AlterField("Job", "kind", models.TextField()),
    "rename_table": migrations.AlterModelTable("Job", "tasks"),
    "constraint": migrations.AddConstraint("Job", models.UniqueConstraint(fields=["note"], name="one_note")),
    "index": migrations.AddIndex("Job", models.Index(fields=["kind"], name="by_kind")),
}

if __name__ == "__main__":
    url, name = sys.argv[1:]
    options = conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(DATABASES={"default": database})
    django.setup()
    state, migration = ProjectState(), migrations.Migration(name, "shop")
    MODEL.state_forwards("shop", state)
    migration.operations = [OPERATIONS[name]]
    with connection.schema_editor() as editor:
        migration.apply(state, editor)
