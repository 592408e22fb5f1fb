"""Tells the event loop which stores a node had at its start, so that it needn't ask a disk that may hang."""

from __future__ import annotations

from collections.abc import Iterable

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.files import unusable
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.names import RESERVED, refusal, taken_for
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem

_SUFFIXES = (".db", ".store")


class Listing:
    """The versions of some stores. The constructor waits for the disk, and needs all these stores to be closed.

    Args:
        names: Single stores. The data directory may hold the program's databases too, which must not be touched.
        folder: All stores in this folder are listed as well.

    Attributes:
        in_folder: Their names, without the folder.
    """

    def __init__(self, disk: Disk, names: Iterable[str], folder: str) -> None:
        self._directory = disk.directory
        self._folder = folder
        self._folder_error: OSError | None = None
        self._versions: dict[str, int | ConfigError] = {}
        self.in_folder = self._names_in_folder(disk)
        for name in [*filter(disk.exists, names), *(f"{folder}/{name}" for name in self.in_folder)]:
            try:
                self._versions[name] = disk.version(name)
            except ConfigError as error:
                self._versions[name] = error
        self._ignores_case = disk.ignores_case()
        self._spellings = {name.lower(): name for name in self._versions}

    def _names_in_folder(self, disk: Disk) -> list[str]:
        try:
            return [name for name in disk.names(self._folder) if name.endswith(_SUFFIXES)]
        except OSError as error:
            self._folder_error = error
            return []

    def exists(self, name: str) -> bool:
        return name in self._versions

    def is_earlier(self, name: str, kind: Format) -> bool:
        """Whether a store has an earlier version than ``kind``. Raises ConfigError if it can't be read."""
        return 0 < self._version(name) < kind.version

    def require_usable(self, name: str, kind: Format) -> None:
        """Raise ConfigError if a store can't be read, is of a later release, or can't have a file of its own.

        The name counts as taken from now on, because a worker may create its file only later.
        """
        path = self._directory / name
        if filesystem.is_reserved(path.name):
            raise refusal(path, RESERVED)
        first = self._spellings.setdefault(name.lower(), name)
        if first != name and self._ignores_case:
            raise refusal(path, taken_for((self._directory / first).name))
        kind.check(path, self._version(name))

    def _version(self, name: str) -> int:
        if self._folder_error is not None and name.startswith(f"{self._folder}/"):
            raise unusable(self._directory / name, "read", self._folder_error)
        version = self._versions.get(name, 0)
        if isinstance(version, ConfigError):
            raise ConfigError(str(version), version.option)
        return version
