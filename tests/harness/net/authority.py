"""A certificate authority for tests of ``inet_tls``."""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

LOOPBACK = (x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName("127.0.0.1"))


class Authority:
    def __init__(self, directory: Path, name: str, parent: Authority | None = None) -> None:
        self._stem = directory / name
        self._numbers = itertools.count()
        self._name = name
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.file = (parent or self)._sign(self._key, name, [x509.BasicConstraints(ca=True, path_length=None)], (-9, 9))

    def issue(
        self,
        names: Sequence[x509.GeneralName] = LOOPBACK,
        *,
        common_name: str = "node",
        days: tuple[int, int] = (-1, 1),
        key: Any = None,
    ) -> dict[str, Any]:
        """The options of a node that has a new certificate of this authority, and trusts it."""
        key = key or ec.generate_private_key(ec.SECP256R1())
        extensions: list[x509.ExtensionType] = [x509.BasicConstraints(ca=False, path_length=None)]
        extensions += [x509.SubjectAlternativeName(names)] if names else []
        cert_file = self._sign(key, common_name, extensions, days)
        key_file = cert_file.with_suffix(".key")
        key_file.touch(0o600)
        key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
        files = {"tls_cert_file": cert_file, "tls_key_file": key_file, "tls_ca_file": self.file}
        return {"proto_dist": "inet_tls", **files}

    def _sign(self, key: Any, name: str, extensions: list[x509.ExtensionType], days: tuple[int, int]) -> Path:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={one}") for one in (self._name, name))
        start, end = (datetime.now(UTC) + timedelta(one) for one in days)
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), start, end)
        for extension in extensions:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        path = Path(f"{self._stem}-{next(self._numbers)}.pem")
        path.write_bytes(builder.sign(self._key, SHA256()).public_bytes(Encoding.PEM))
        return path
