"""Passwords for IAM database authentication of Amazon RDS and Aurora, signed by botocore (extra `aws-iam`)."""

import os
import re
import threading
import time
from functools import cache
from importlib.util import find_spec
from typing import Any, Final

from psycopg.conninfo import conninfo_to_dict, make_conninfo

from relay.basics.installation import install_command
from relay.errors import ActionRequired, DatabaseUnavailable

RELOAD_S: Final = 240.0
"""Seconds after which the AWS credentials are looked up again. botocore reads a credentials file only once."""


def check_region(region: str) -> str:
    """Return `region` if it is valid for `database.aws_iam_region`.

    Raises `ValueError` if it is not an AWS region name, or if the extra `aws-iam` is not installed.
    """
    if not re.fullmatch(r"[a-z]+(-[a-z]+)+-[0-9]+", region):
        raise ValueError('an AWS region, such as "eu-central-1"')
    if find_spec("botocore") is None:
        raise ValueError(f'the extra "aws-iam" to be installed (run: {install_command("aws-iam")})')
    return region


def with_token(url: str, region: str) -> str:
    """Return `url` with a new RDS IAM token as its password. A URL that already has a password is returned unchanged.

    With a token, `sslmode` defaults to `require`.

    Raises:
        ActionRequired: the connection string does not name one host and a user, which the token is signed for.
        DatabaseUnavailable: there are no AWS credentials now.
    """
    params = conninfo_to_dict(url)
    if params.get("password"):
        return url
    host, port, user, sslmode = (
        str(params.get(name) or os.environ.get(f"PG{name.upper()}", "")) for name in ("host", "port", "user", "sslmode")
    )
    if not (host and user) or "," in host + port or host.startswith(("/", "@")):
        raise ActionRequired("with database.aws_iam_region, a connection string must name one host and a user")
    token = _signer(region).token(host, int(port or 5432), user)
    # The server asks for the token as a cleartext password, so libpq must not fall back to an unencrypted connection.
    return make_conninfo(url, password=token, sslmode=sslmode or "require")


class _Signer:
    """Signs tokens for one region with the credentials of AWS's default provider chain. Signing needs no request."""

    def __init__(self, region: str) -> None:
        self._region = region
        self._lock = threading.Lock()
        self._client: Any = None
        self._reload_at = 0.0

    def token(self, host: str, port: int, user: str) -> str:
        from botocore.session import Session

        with self._lock:
            try:
                if time.monotonic() >= self._reload_at:
                    self._client = Session().create_client("rds", region_name=self._region)
                    self._reload_at = time.monotonic() + RELOAD_S
                return str(self._client.generate_db_auth_token(host, port, user))
            except Exception as error:  # Each credential provider has its own errors.
                self._reload_at = 0.0
                remedy = "give this process a role, a profile or access keys"
                raise DatabaseUnavailable(f"no IAM token for database.aws_iam_region: {error}; {remedy}") from error


_signer: Final = cache(_Signer)
