"""Follows the files of ``inet_tls``, which a tool such as cert-manager renews while the node runs."""

from __future__ import annotations

import logging
import time
from math import inf
from pathlib import Path
from typing import Final

from barrel_p2p._native import TlsConfig
from barrel_p2p.disk.best_effort import BestEffortIo
from barrel_p2p.errors import ConfigError
from barrel_p2p.net import tls_files

log = logging.getLogger("barrel_p2p.tcp")

#: Between two attempts at the same files. A certificate may become valid later, but a stranger who connects must not
#: make the node parse a key each time.
RETRY_S: Final = 1.0

_Version = tuple[int, ...] | None


class TlsFiles:
    """The certificate, the key and the CAs of a node.

    Raises:
        ConfigError: The files don't load at the start.
    """

    def __init__(self, cert_file: str | Path, key_file: str | Path, ca_file: str | Path) -> None:
        # The program may change its directory. Links are not resolved, because a renewal may replace them.
        self._paths = [Path(file).absolute() for file in (cert_file, key_file, ca_file)]
        self._tried = self._versions()
        self._loaded = tls_files.load(cert_file, key_file, ca_file)
        self._retry_at = inf  # finite while the files don't load
        self._io = BestEffortIo()

    def latest(self) -> TlsConfig:
        """Return the settings that have loaded last."""
        return self._loaded.config

    async def renew(self) -> None:
        """Bring ``latest`` up to date, unless the disk hangs."""
        if not self._io.hangs:
            await self._io.in_time(self._io.start(self.current))

    def current(self) -> TlsConfig:
        """Return the settings for a new connection: those of the files now, or the last ones that have loaded."""
        versions = self._versions()
        if self._has_new_file(versions) or time.monotonic() >= self._retry_at:
            self._tried = versions
            self._reload()
        return self._loaded.config

    def _has_new_file(self, versions: list[_Version]) -> bool:
        """A missing file is no renewal, because a program may delete its key once the node has started."""
        return any(version not in (None, tried) for version, tried in zip(versions, self._tried, strict=True))

    def _reload(self) -> None:
        cert_file, key_file, ca_file = self._paths
        try:
            self._loaded = tls_files.load(cert_file, key_file, ca_file, self._loaded)
        except ConfigError as error:
            if self._retry_at == inf:
                log.warning("new connections use the former TLS files until the changed ones load: %s", error)
            self._retry_at = time.monotonic() + RETRY_S
        else:
            self._retry_at = inf
            log.info("new connections use the changed TLS files, with the certificate in %s", cert_file)

    def _versions(self) -> list[_Version]:
        return [_version(path) for path in self._paths]


def _version(path: Path) -> _Version:
    """Changes when the file is written or replaced, even by a tool that keeps its time."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mode, status.st_mtime_ns, status.st_ctime_ns
