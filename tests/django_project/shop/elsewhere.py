"""A module that no worker imports at its start."""

from django.db import connection

from shop.tasks import note, task


@task
def query():
    with connection.cursor() as cursor:
        cursor.execute("select 42")
        note(queried=cursor.fetchone()[0])
