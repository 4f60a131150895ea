"""TLS certificates for servers on this machine."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.servers.base import LOCALHOST
from tests.servers.packages import run_quietly


class Certificates(NamedTuple):
    """Paths of PEM files, named as the sinks' options are. The certificate's common name is `relay`."""

    ca_file: str
    cert_file: str
    key_file: str


def new_certificates(folder: Path, host: str = f"IP:{LOCALHOST}") -> Certificates:
    """A certificate authority, and a certificate of it that serves both a server and its client."""
    ca, ca_key, cert, key = (str(folder / f"{name}.pem") for name in ("ca", "ca-key", "cert", "key"))
    make = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    run_quietly(*make, "-subj", "/CN=tests", "-addext", "keyUsage=keyCertSign", "-out", ca, "-keyout", ca_key)
    leaf = ["-addext", f"subjectAltName={host}", "-addext", "basicConstraints=CA:false"]
    run_quietly(*make, "-subj", "/CN=relay", *leaf, "-CA", ca, "-CAkey", ca_key, "-out", cert, "-keyout", key)
    return Certificates(ca, cert, key)


def certificate(folder: Path) -> tuple[Path, Path]:
    """Files of a self-signed certificate for this machine and its key."""
    files = folder / "certificate.pem", folder / "key.pem"
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=localhost")
    now, hosts = datetime.now(UTC), [x509.IPAddress(ip_address(LOCALHOST)), x509.DNSName("localhost")]
    builder = x509.CertificateBuilder().issuer_name(name).subject_name(name).public_key(key.public_key())
    builder = (
        builder.serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=2))
    )
    builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    files[0].write_bytes(builder.sign(key, SHA256()).public_bytes(Encoding.PEM))
    files[1].touch(mode=0o600)
    files[1].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return files
