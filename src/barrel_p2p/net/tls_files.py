"""Reads the certificate, the key and the CAs of ``inet_tls``, and the names in a peer's certificate."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, TypeVar

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from barrel_p2p._native import TlsConfig
from barrel_p2p.disk.files import read_regular, require_private
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform.shell import quoted

MAX_FILE: Final = 4 << 20  # bytes; the bundle of all public CAs has a twentieth of it

_BEGIN: Final = b"-----BEGIN "
_END: Final = re.compile(rb"-----END [^\r\n-]*-----")

Content = TypeVar("Content")


class Loaded(msgspec.Struct, frozen=True):
    config: TlsConfig
    chain: Sequence[x509.Certificate]


def load(cert_file: str | Path, key_file: str | Path, ca_file: str | Path, former: Loaded | None = None) -> Loaded:
    """Raises ConfigError, which names the option of the faulty file."""
    chain = _read("tls_cert_file", Path(cert_file), "certificate", x509.load_pem_x509_certificates)
    key = _read("tls_key_file", Path(key_file), "private key", _private_key)
    cas = _read("tls_ca_file", Path(ca_file), "certificate", x509.load_pem_x509_certificates)
    try:
        public_key = chain[0].public_key()
        fault = _fault_of(chain[0]) or _lost_issuer(chain, cas, former.chain if former else [])
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        fault = f"can't be used ({error}): make a new one, with a key of RSA, ECDSA on P-256 or P-384, or Ed25519"
    if fault:
        raise ConfigError(f"tls_cert_file: the certificate in {cert_file} {fault}", "tls_cert_file")
    if public_key != key.public_key():
        text = f"tls_key_file: the key in {key_file} doesn't belong to the first certificate in {cert_file}"
        raise ConfigError(text, "tls_key_file")
    try:
        config = TlsConfig(
            [one.public_bytes(Encoding.DER) for one in chain],
            key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()),
            [one.public_bytes(Encoding.DER) for one in cas],
        )
    except ValueError as error:
        raise ConfigError(
            f"TLS can't use {cert_file}, {key_file} and {ca_file}: {error.args[1]}. It takes keys of RSA with at least "
            "2048 bits, ECDSA and Ed25519",
            "tls_cert_file",
        ) from None
    return Loaded(config, chain)


def _read(option: str, path: Path, what: str, parse: Callable[[bytes], Content]) -> Content:
    try:
        data = read_regular(path, MAX_FILE)
        if _is_cut_off(data):
            raise ConfigError(f"{path} is incomplete, because a PEM block in it has no end: write the file again")
        content = parse(data)
        if parse is _private_key:
            require_private(path)
    except ConfigError as error:
        raise ConfigError(f"{option}: {error}", option) from None
    except OSError as error:
        if "-----BEGIN" in str(path):  # errors go to logs
            raise ConfigError(f"{option} must be the path of a file, not its content", option) from None
        raise ConfigError(f"{option}: can't read {path}: {error.strerror}", option) from None
    except TypeError:
        advice = f"remove it with `openssl pkey -in {quoted(path)} -out NEW_FILE`"
        raise ConfigError(f"{option}: the key in {path} has a password: {advice}", option) from None
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        raise ConfigError(f"{option}: {path} contains no {what} in PEM format", option) from None
    return content


def _is_cut_off(data: bytes) -> bool:
    """The parser skips a block without an end, and would take the rest for the whole."""
    last_line = data.rpartition(b"\n")[2]
    ends_in_a_header = bool(last_line) and _BEGIN.startswith(last_line)
    return ends_in_a_header or data.count(_BEGIN) > len(_END.findall(data))


def _private_key(data: bytes) -> PrivateKeyTypes:
    return serialization.load_pem_private_key(data, None)


def _fault_of(own: x509.Certificate) -> str | None:
    """Why peers would refuse a certificate, whatever their CAs are."""
    now = datetime.now(UTC)
    if now > own.not_valid_after_utc:
        return f"expired at {own.not_valid_after_utc}: renew it"
    if now < own.not_valid_before_utc:
        return f"is valid only from {own.not_valid_before_utc}: check the clock of this machine"
    if own.version is x509.Version.v1:
        return "has the version 1 of X.509: make one with a subjectAltName"
    if any(isinstance(one.value, x509.BasicConstraints) and one.value.ca for one in own.extensions):
        return "is that of a CA: let the CA sign a certificate for this node"
    return None


def _lost_issuer(
    chain: Sequence[x509.Certificate], cas: Sequence[x509.Certificate], former: Sequence[x509.Certificate]
) -> str | None:
    """A file that ends between two certificates looks whole. But the former chain shows what is missing."""
    issuer = chain[-1].issuer
    intermediates = [one.subject for one in former[1:] if one.subject != one.issuer]
    if issuer in intermediates and all(issuer != one.subject for one in (*chain, *cas)):
        return f"lacks its intermediate certificate {issuer.rfc4514_string()}: append that to the file"
    return None


def names_in(certificate: bytes) -> list[str]:
    """The hosts and IP addresses of a certificate. As in OTP, its common name counts only if it has no others."""
    try:
        parsed = x509.load_der_x509_certificate(certificate)
        for extension in parsed.extensions:
            if isinstance(names := extension.value, x509.SubjectAlternativeName):
                return [str(name.value) for name in names if isinstance(name, (x509.DNSName, x509.IPAddress))]
        return [str(name.value) for name in parsed.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return []


def is_named(host: str, names: list[str]) -> bool:
    """Whether one of the names stands for the host. ``*`` stands for the whole first label of a DNS name."""
    try:
        return str(ipaddress.ip_address(host)) in names
    except ValueError:
        host = host.lower()
        domain = host.partition(".")[2]
        return any(name.lower() == host or ("." in domain and name.lower() == f"*.{domain}") for name in names)
