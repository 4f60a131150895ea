"""Adds the usual cause to the errors that a wrong TLS setting produces. OpenSSL's and the clients' texts name none."""

import re
from typing import Final, NamedTuple

_NOT_TLS: Final = re.compile(r"WRONG_VERSION_NUMBER|secure connection not available")
_UNKNOWN_ISSUER: Final = re.compile(r"unable to get local issuer|self.signed certificate")
_CLIENT_CERTIFICATE: Final = re.compile(r"ALERT_(CERTIFICATE_REQUIRED|BAD_CERTIFICATE|UNKNOWN_CA)")
_NO_HANDSHAKE: Final = re.compile(
    r"Timeout|no answer|reset by peer|Broken pipe|closed by server|EOF|record layer failure"
    r"|FrameTooLarge|IncompatibleProtocol|StreamLost"
)


class TlsHints(NamedTuple):
    """The names that one type of sink has for its URL schemes and TLS settings."""

    plain_scheme: str
    tls_scheme: str
    ca_setting: str = "ca_file"
    certificate_settings: str = "cert_file and key_file"

    def explain(self, reason: str) -> str:
        """Return an error text, followed by its remedy if it is a known TLS error."""
        if _NOT_TLS.search(reason):
            return f"{reason}; this port does not use TLS: correct the port, or use {self.plain_scheme}://"
        if _UNKNOWN_ISSUER.search(reason):
            return f"{reason}; set {self.ca_setting} to the certificate of the server's CA"
        if _CLIENT_CERTIFICATE.search(reason):
            return f"{reason}; the server requires a client certificate that it trusts: see {self.certificate_settings}"
        return reason

    def explain_first_connection(self, reason: str, *, uses_tls: bool) -> str:
        """Like `explain`, but also for a timeout or a disconnect. On later connections, those mean an outage."""
        explained = self.explain(reason)
        if explained != reason or not _NO_HANDSHAKE.search(reason):
            return explained
        if uses_tls:
            check = f"has no TLS ({self.plain_scheme}://) or requires {self.certificate_settings}"
        else:
            check = f"requires TLS ({self.tls_scheme}://)"
        return f"{reason}; if the server is up, check the firewall, the port, and whether it {check}"
