"""The TLS certificate of a node. It is self-signed, made on the first start, and has the Erlang library's format.

Peers ignore the name and the issuer in it. They check that its key signs the TLS handshake. Its hash is the channel
binding, a part of every Ed25519 signature of the key exchange that follows.

The files are ``<directory>/node.crt`` (PEM, mode 0644) and ``node.key`` (PEM ``EC PRIVATE KEY``, mode 0600). Users may
put their own files there: an EC or RSA key, and exactly one certificate.
"""

from __future__ import annotations

import contextlib
import datetime
import logging
from dataclasses import dataclass, field
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from barrel_p2p.disk.files import (
    IF_LATER,
    make_backup_directory,
    make_private_directory,
    read_file,
    refuse_dangling_links,
    remove_file,
    require_private,
    write_atomic,
)
from barrel_p2p.errors import ConfigError

COMMON_NAME = "barrel_p2p-node"  # the Erlang library's; the node's own name would tell it to every scanner
ORGANIZATION = "Barrel P2P"
LIFETIME = datetime.timedelta(days=365)  # the Erlang library's
BACKDATE = datetime.timedelta(seconds=300)  # the Erlang library's; clocks differ
_MARK = "rotating"  # this file exists while the pair is being replaced
MAX_FILE = 1 << 20  # bytes; protects the memory from files of another kind

_log = logging.getLogger("barrel_p2p.certificate")

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


@dataclass(frozen=True, slots=True)
class Certificate:
    """The certificate and key for the QUIC endpoint."""

    certificate_der: bytes
    private_key_der: bytes = field(repr=False)  # PKCS#8
    not_after: datetime.datetime


def load_or_create(directory: Path | str) -> Certificate:
    """Read the certificate in ``directory``. Make one if there is neither a certificate nor a key.

    An expired certificate that we made is replaced, with a warning and a copy in ``backups/``. An expired certificate
    of the user's stays in use, with a warning.

    Raises:
        ConfigError: The directory can't be used, or the files are not a complete and private pair. Nothing was
            replaced.
    """
    directory = Path(directory)
    make_private_directory(directory)
    if (directory / _MARK).exists():
        _log.warning("a crash interrupted the change of the certificate in %s: making a new one", directory)
        return rotate(directory)
    cert_pem, key_pem = read_file(directory / "node.crt", MAX_FILE), read_file(directory / "node.key", MAX_FILE)
    refuse_dangling_links(directory / "node.crt", directory / "node.key")
    if cert_pem is None and key_pem is None:
        return _create_first(directory)
    if cert_pem is None or key_pem is None:
        there, gone = ("node.key", "node.crt") if cert_pem is None else ("node.crt", "node.key")
        raise ConfigError(
            f"{directory / there} is there, but {directory / gone} is missing. Restore it from a backup, or delete "
            f"{there}: the node then makes a new pair, which no peer minds (they pin the Ed25519 key, not this one)"
        )
    require_private(directory / "node.key")
    certificate, key = _parse(directory, cert_pem, key_pem)
    if certificate.not_valid_after_utc < datetime.datetime.now(datetime.UTC):
        if _is_ours(certificate):
            _log.warning("%s expired on %s: making a new one", directory / "node.crt", certificate.not_valid_after_utc)
            return rotate(directory)
        _log.warning(
            "%s expired on %s: it stays in use, and no barrel_p2p node minds",
            directory / "node.crt",
            certificate.not_valid_after_utc,
        )
    return _loaded(certificate, key)


def rotate(directory: Path | str) -> Certificate:
    """Make a new pair and keep the old one in ``backups/<time>/``. ``load_or_create`` completes it after a crash.

    Raises:
        ConfigError: A file could not be written, or has an unknown layout.
    """
    directory = Path(directory)
    make_private_directory(directory)
    cert_pem, key_pem = read_file(directory / "node.crt", MAX_FILE), read_file(directory / "node.key", MAX_FILE)
    for name, data, label in (("node.crt", cert_pem, b"CERTIFICATE-----"), ("node.key", key_pem, b"PRIVATE KEY-----")):
        if data and label not in data:
            raise ConfigError(
                f"{directory / name} has an unknown layout, so it is not replaced. Delete node.crt and node.key there: "
                f"the node then makes a new pair. {IF_LATER}"
            )
    if cert_pem is not None and key_pem is not None and not (directory / _MARK).exists():
        backup = make_backup_directory(directory)
        write_atomic(backup / "node.crt", cert_pem, private=False)
        write_atomic(backup / "node.key", key_pem)
    write_atomic(directory / _MARK, b"")  # from here on the two files may be lost or not fit together
    for name in ("node.key", "node.crt"):  # never leave an old half beside a new one
        remove_file(directory / name)
    made = _create(directory)
    remove_file(directory / _MARK)
    return made


def _create_first(directory: Path) -> Certificate:
    """Half a pair would block the next start. A failure leaves no file, and a crash leaves the mark of a rotation."""
    try:
        return rotate(directory)
    except ConfigError:
        with contextlib.suppress(ConfigError):
            for name in ("node.key", "node.crt", _MARK):
                remove_file(directory / name)
        raise


def _create(directory: Path) -> Certificate:
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.COMMON_NAME, COMMON_NAME),
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
        ]
    )
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    write_atomic(directory / "node.key", key_pem)
    write_atomic(directory / "node.crt", certificate.public_bytes(Encoding.PEM), private=False)
    return _loaded(certificate, key)


def _parse(directory: Path, cert_pem: bytes, key_pem: bytes) -> tuple[x509.Certificate, PrivateKey]:
    cert_path, key_path = directory / "node.crt", directory / "node.key"
    remedy = f"Restore it from a backup, or delete {cert_path} and {key_path}: the node then makes a new pair"
    remedy += f". {IF_LATER}"
    try:
        certificates = x509.load_pem_x509_certificates(cert_pem)
    except ValueError:
        raise ConfigError(f"{cert_path} is not a complete PEM certificate. {remedy}") from None
    if len(certificates) != 1:
        raise ConfigError(f"{cert_path} holds {len(certificates)} certificates: leave exactly one in it")
    try:
        key = load_pem_private_key(key_pem, password=None)
    except (ValueError, TypeError):
        raise ConfigError(f"{key_path} is not a complete PEM private key without a password. {remedy}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise ConfigError(f"{key_path} is neither an EC nor an RSA key: Erlang peers accept no other. {remedy}")
    if certificates[0].public_key() != key.public_key():
        raise ConfigError(f"{key_path} is not the key of {cert_path}. {remedy}")
    return certificates[0], key


def _is_ours(certificate: x509.Certificate) -> bool:
    organizations = certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    return certificate.subject == certificate.issuer and [o.value for o in organizations] == [ORGANIZATION]


def _loaded(certificate: x509.Certificate, key: PrivateKey) -> Certificate:
    der = certificate.public_bytes(Encoding.DER)
    return Certificate(
        certificate_der=der,
        private_key_der=key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()),
        not_after=certificate.not_valid_after_utc,
    )
