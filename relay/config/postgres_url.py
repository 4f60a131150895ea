"""Translates the PostgreSQL URL of an application's framework into one for libpq, so that both can share it."""

import re
from typing import Final

_URL: Final = re.compile(
    r"""(?P<quote>["']?)(?P<java>jdbc:|r2dbc:)?(?:postgres(?:ql)?|postgis|pgsql|psql|ecto)(?:\+\w+)?://"""
    # As for libpq, a "?" before the "@" belongs to the password.
    r"(?P<place>(?:[^@/]*+@)?[^?]*?)(?:\?(?P<query>.*?))?(?P=quote)",
    re.IGNORECASE | re.DOTALL,
)

_IGNORED_PARAMETERS: Final = frozenset(
    name.lower()
    for names in (
        "schema pgbouncer connection_limit pool_timeout socket_timeout statement_cache_size",  # Prisma
        "pool encoding checkout_timeout reaping_frequency prepared_statements advisory_locks",  # Rails
        "currentSchema prepareThreshold reWriteBatchedInserts socketTimeout stringtype tcpKeepAlive",  # JDBC
        "loginTimeout loggerLevel defaultRowFetchSize preferQueryMode assumeMinServerVersion autosave",  # JDBC
        "preparedStatementCacheQueries binaryTransfer useUnicode characterEncoding",  # JDBC
        "serverVersion charset",  # Symfony, Laravel
        "conn_max_age conn_health_checks prepared_statement_cache_size",  # Django, SQLAlchemy
        "pool_size pool_max_conns pool_min_conns default_query_exec_mode",  # Ecto, pgx
        "pool_max_conn_lifetime pool_max_conn_idle_time pool_health_check_period statement_cache_capacity",  # pgx
        "uselibpqcompat",  # node-postgres
        "supa",  # Supabase
        "schema_search_path search_path",
    )
    for name in names.split()
)
"""Parameters for another client's pool, statements or default schema. They affect neither the server nor encryption."""

_NO_VERIFICATION: Final = "sslfactory=org.postgresql.ssl.NonValidatingFactory"
_RENAMED_PARAMETERS: Final = {"applicationname": "application_name", "connecttimeout": "connect_timeout"}
_REPLACED_PARAMETERS: Final = {
    "ssl=false": "sslmode=disable",
    "sslfactory=org.postgresql.ssl.libpqfactory": "",
    _NO_VERIFICATION.lower(): "",
    "sslmode=no-verify": "sslmode=require",
    **{f"ssl={mode}": f"sslmode={mode}" for mode in ("disable", "prefer", "require", "verify-ca", "verify-full")},
    **{f"targetservertype={role}": "target_session_attrs=primary" for role in ("primary", "master")},
}


def libpq_url(url: str) -> str:
    """Return `url` with libpq's scheme and parameters, and without whitespace or quotes around it.

    Anything that is not a PostgreSQL URL is returned unchanged, and so is an unknown parameter, which libpq then
    refuses.
    """
    match = _URL.fullmatch(url.strip())
    if match is None:
        return url
    query = match["query"] or ""
    if match["java"]:
        # In Java "+" is a space, and "ssl=true" verifies the server. For libpq it only encrypts.
        mode = "require" if _NO_VERIFICATION in query.split("&") else "verify-full"
        replacement = "" if "sslmode=" in query else f"sslmode={mode}"
        query = re.sub(r"(?<![^&])ssl(=true)?(?![^&])", replacement, query.replace("+", "%20"))
    parameters = "&".join(filter(None, map(_translate_parameter, query.split("&"))))
    scheme = "postgres" if url.startswith("postgres://") else "postgresql"
    base_url = f"{scheme}://{match['place']}"
    return f"{base_url}?{parameters}" if parameters else base_url


def _translate_parameter(pair: str) -> str:
    """Return libpq's form of `name=value`, or an empty string if the relay has no use for it."""
    name, equals, value = pair.partition("=")
    if name.lower() in _IGNORED_PARAMETERS:
        return ""
    return _REPLACED_PARAMETERS.get(pair.lower(), f"{_RENAMED_PARAMETERS.get(name.lower(), name)}{equals}{value}")
