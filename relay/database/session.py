"""The settings of the relay's sessions, which override the defaults of the role and the database.

In a database that is not UTF-8, a broker's error text may have characters that cannot be stored, and a claim with such
an outcome could never be settled. So these characters become question marks.
"""

import codecs
import json
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import psycopg
from psycopg.adapt import Buffer
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import PGconn
from psycopg.types.json import set_json_dumps
from psycopg.types.string import StrDumper

OPTIONS = (
    # The relay's statements assume this isolation level, but a role may have another default.
    r"-c default_transaction_isolation=read\ committed",
    # A plan made for an empty queue is reused when the queue is full, so it must not read the whole table.
    "-c enable_seqscan=off",
    "-c enable_bitmapscan=off",
    # Nor may a plan sort the whole backlog, when an index has the first few rows in order.
    "-c enable_sort=off",
    "-c jit=off",
)
"""The startup options. A pooler accepts none, so behind a pooler no statement is prepared, and `begin` in
`sql/database/database.sql` repeats the planner's settings.
"""

PLANNED_ONCE = "-c plan_cache_mode=force_generic_plan"
"""The option for sessions that repeat their statements, because planning a statement costs as much as running it."""


def conninfo(url: str, *, timeout: float, name: str, pooled: bool, brief: bool) -> str:
    """Return `url` as a connection string, with the relay's defaults and options. The arguments are those of
    `Database`.
    """
    url_params = conninfo_to_dict(url)
    defaults: dict[str, Any] = {
        "application_name": name,
        "connect_timeout": max(2, round(min(timeout, 10))),
        "keepalives_idle": 10,
        "keepalives_interval": 5,
        "keepalives_count": 3,
    }
    if not pooled:
        user_options = (
            str(url_params.pop("options")) if "options" in url_params else _default_options(url_params.get("service"))
        )
        defaults["options"] = " ".join(filter(None, [user_options, *OPTIONS, "" if brief else PLANNED_ONCE]))
    # Payloads are forwarded as the server sends them, and consumers expect UTF-8. This parameter also overrides the
    # environment, `options`, and the defaults of the role and the database.
    return make_conninfo("", **{**defaults, **url_params, "client_encoding": "UTF8"})


def _default_options(service: str | int | None) -> str:
    """Return the `options` of the service file or of PGOPTIONS, which libpq drops if a connection string has any."""
    # Only an attempt to connect makes libpq read them. The invalid sslmode ends it before any socket is opened.
    attempt = PGconn.connect_start(make_conninfo(service=service, sslmode="invalid").encode())
    try:
        return next(option.val or b"" for option in attempt.info if option.keyword == b"options").decode()
    finally:
        attempt.finish()


def replace_unencodable_characters(conn: psycopg.Connection[Any]) -> None:
    """Make this connection send `?` for characters that the database's encoding lacks, in text and JSON parameters."""
    # psycopg never frees a dumper class, and creates four for each JSON function. The classes and functions are
    # therefore cached, or each connection would leak memory.
    codec = codec_of(conn)
    set_json_dumps(_json_function(codec), conn)
    if codec is not None:
        conn.adapters.register_dumper(str, _text_dumper(codec))


def _encodable(codec: str | None, text: str) -> str:
    return text if codec is None else text.encode(codec, "replace").decode(codec)


def _encodable_json(codec: str | None, value: Any) -> str:
    # Avoid Unicode escapes, because a database that is not in UTF-8 can reject them.
    return _encodable(codec, json.dumps(value, ensure_ascii=False))


@cache
def _json_function(codec: str | None) -> Callable[[Any], str]:
    return partial(_encodable_json, codec)


@cache
def _text_dumper(codec: str) -> type[StrDumper]:
    class ReplacingDumper(StrDumper):
        def dump(self, obj: str) -> Buffer | None:
            return super().dump(_encodable(codec, obj))

    return ReplacingDumper


def codec_of(conn: psycopg.Connection[Any]) -> str | None:
    """Return Python's name for the database's encoding. None if any text can be stored, or Python lacks the codec."""
    encoding = conn.info.parameter_status("server_encoding") or "UTF8"
    if encoding in ("UTF8", "SQL_ASCII"):
        return None
    try:
        return codecs.lookup(encoding.replace("WIN", "cp").replace("KOI8", "koi8_")).name
    except LookupError:
        return None
