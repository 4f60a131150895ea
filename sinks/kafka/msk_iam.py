"""OAUTHBEARER tokens for Amazon MSK's IAM access control, signed by AWS's library. Needs the extra `aws-iam`."""

import threading
import time
from typing import Any, Final

from aws_msk_iam_sasl_signer.MSKAuthTokenProvider import generate_auth_token_from_credentials_provider
from botocore.credentials import CredentialProvider
from botocore.session import Session

from sinks.base import SinkUnavailable

RENEW_S: Final = 240.0
"""Seconds for which credentials are cached, and the lifetime of a token as reported to librdkafka. A token is signed
for 15 minutes, but stops working with its credentials, which botocore guarantees for only 10."""
SESSION_NAME: Final = "outbox-relay"
"""The name of a role's session, unless AWS's settings give one. It is part of the Kafka principal, which must not
change when a connection authenticates again. botocore's default has the current time in it."""


class MskTokens(CredentialProvider):  # type: ignore[misc]
    """A callable for librdkafka's `oauth_cb` that makes IAM login tokens for Amazon MSK in `region`. It signs them with
    the credentials of AWS's default provider chain.
    """

    def __init__(self, region: str) -> None:
        super().__init__()
        self._region = region
        self._lock = threading.Lock()
        self._credentials: Any = None
        self._reload_at = 0.0

    def __call__(self, _config: str) -> tuple[str, float]:
        """Return a new token, and its expiry in seconds since 1970. Raises `SinkUnavailable` without credentials."""
        token, expiry_ms = generate_auth_token_from_credentials_provider(self._region, self)
        return token, min(expiry_ms / 1000, time.time() + RENEW_S)

    def load(self) -> Any:
        """Return the AWS credentials, cached for `RENEW_S` seconds. Raises `SinkUnavailable` if none can be loaded."""
        with self._lock:
            if time.monotonic() >= self._reload_at:
                try:
                    credentials = _new_session().get_credentials()
                    self._credentials = credentials and credentials.get_frozen_credentials()
                except Exception as error:  # Each credential provider has its own errors.
                    raise SinkUnavailable(f"AWS credentials cannot be loaded: {error}", unknown=False) from error
                if self._credentials is None:
                    reason = "no AWS credentials for aws_iam_region: give this process a role, a profile or access keys"
                    raise SinkUnavailable(reason, unknown=False)
                self._reload_at = time.monotonic() + RENEW_S
            return self._credentials


def _new_session() -> Any:
    """Return a new botocore session, because a session reads the credentials file only once."""
    session = Session()
    session.get_scoped_config()  # This raises if the named profile is missing, which the next line would hide.
    profile = session.full_config["profiles"].setdefault(session.profile or "default", {})
    profile.setdefault("role_session_name", SESSION_NAME)
    return session
