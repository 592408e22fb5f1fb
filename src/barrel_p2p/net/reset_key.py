"""The secret with which a restarted node tells its peers that their old connections are gone.

The file ``<quic>/reset.key`` holds 64 bytes and has mode 0600. The secret must survive a change of the node's Ed25519
key. Otherwise the peers would notice a restart after the change only when ``net_ticktime_ms`` have passed. The first
secret is derived from the Ed25519 key, because versions without the file did the same.
"""

from __future__ import annotations

import hashlib
import hmac
from pathlib import Path

from barrel_p2p.disk.files import (
    IF_LATER,
    make_private_directory,
    read_file,
    refuse_dangling_links,
    require_private,
    write_atomic,
)
from barrel_p2p.errors import ConfigError

SIZE = 64


def load_or_create(directory: Path, seed: bytes) -> bytes:
    """Read the secret. If there is none, derive it from ``seed``, the node's Ed25519 seed, and write it.

    Raises:
        ConfigError: The file can't be read or written, other users may read it, or its size is wrong.
    """
    make_private_directory(directory)
    path = directory / "reset.key"
    secret = read_file(path, SIZE + 1)
    if secret is None:
        refuse_dangling_links(path)
        secret = hmac.digest(seed, b"barrel_p2p stateless reset", hashlib.sha512)
        write_atomic(path, secret)
        return secret
    require_private(path)
    if len(secret) != SIZE:
        raise ConfigError(
            f"{path} must hold {SIZE} bytes: it was cut short or is another kind of file. Delete it: the node then "
            f"makes a new one, and peers notice this restart a little later than usual. {IF_LATER}"
        )
    return secret
