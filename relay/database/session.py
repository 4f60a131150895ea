"""What a session of ours is like from its first statement on, whatever its role or its database prefer.

In a database that is not in UTF-8, what a relay writes must fit. A message came from the database, so it fits. What a
broker says of one may not, and a claim whose outcome cannot be written could never be settled: characters that the
database does not have become question marks.
"""

from __future__ import annotations

import codecs
import json
from functools import partial
from typing import Any

import psycopg
from psycopg.adapt import Buffer
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.types.json import set_json_dumps
from psycopg.types.string import StrDumper

OPTIONS = (
    # A role may have another default, and each statement of ours is written for this one.
    r"-c default_transaction_isolation=read\ committed",
    # A plan that is made while the queue is empty is kept when it is full: it must not be one that reads all of it.
    "-c enable_seqscan=off",
    "-c enable_bitmapscan=off",
    # Nor one that finds all that waits and sorts it, where an index has the first few in order.
    "-c enable_sort=off",
    "-c jit=off",
)
"""Through a pooler none of these can be set; there, nothing is prepared and every plan is made for the moment. What the
result depends on is set by `begin.sql`."""

PLANNED_ONCE = "-c plan_cache_mode=force_generic_plan"
"""For who runs the same statements again and again: planning one for its values costs as much as running it."""


def conninfo(url: str, *, timeout: float, name: str, pooled: bool, brief: bool) -> str:
    """The connection string for one of ours: what `url` says, and what it leaves open. Arguments as of `Database`."""
    given = conninfo_to_dict(url)
    ours: dict[str, Any] = {
        "application_name": name,
        # Whatever the role or the database prefers: payloads leave as UTF-8.
        "client_encoding": "UTF8",
        "connect_timeout": max(2, round(min(timeout, 10))),
        "keepalives_idle": 10,
        "keepalives_interval": 5,
        "keepalives_count": 3,
    }
    if not pooled:
        theirs = str(given.pop("options", ""))
        ours["options"] = " ".join(filter(None, [theirs, *OPTIONS, "" if brief else PLANNED_ONCE]))
    return make_conninfo("", **{**ours, **given})


def fit(conn: psycopg.Connection[Any]) -> None:
    """Let everything that this connection writes fit into its database."""
    # JSON not as "\\u20ac": a database in any other encoding than UTF-8 refuses that.
    set_json_dumps(partial(json.dumps, ensure_ascii=False), conn)
    codec = codec_of(conn)
    if codec is None:
        return

    def fitting(text: str) -> str:
        return text.encode(codec, "replace").decode(codec)

    class FittingDumper(StrDumper):
        def dump(self, obj: str) -> Buffer | None:
            return super().dump(fitting(obj))

    conn.adapters.register_dumper(str, FittingDumper)
    set_json_dumps(lambda value: fitting(json.dumps(value, ensure_ascii=False)), conn)


def codec_of(conn: psycopg.Connection[Any]) -> str | None:
    """Python's name for the database's encoding; None where every text fits, or Python does not know it."""
    encoding = conn.info.parameter_status("server_encoding") or "UTF8"
    if encoding in ("UTF8", "SQL_ASCII"):
        return None
    try:
        return codecs.lookup(encoding.replace("WIN", "cp").replace("KOI8", "koi8_")).name
    except LookupError:
        return None
