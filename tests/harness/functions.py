"""Changes to the text of a function in a test's database, to hold it up or to take a safeguard out."""

import psycopg


def rewrite(url, function, *changes):
    """Replace texts that `relay.FUNCTION` has once. Each change is the old text and the new one."""
    with psycopg.connect(url, autocommit=True) as conn:
        ((text,),) = conn.execute("select pg_get_functiondef(%s::regproc)", [f"relay.{function}"])
        for old, new in changes:
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        conn.execute(text.encode())
