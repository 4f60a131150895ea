"""The states of source tables, as `relay status --check` reports them."""

import json


def checked(run):
    """The exit code of `relay status --check`, and the source tables by name."""
    done = run("status", "--check", "--json")
    return done.returncode, {one["name"]: one for one in json.loads(done.stdout).get("source_tables", ())}


def states(run):
    code, tables = checked(run)
    return code, {name: one["state"] for name, one in tables.items()}
