"""The files that old releases have written, kept in ``fixtures/`` so that CI needn't build those releases.

A test gives ``OldFiles`` a function that runs the releases. By default the function isn't called, and the files of an
earlier call are unpacked instead. ``make upgrade-fixtures`` writes the missing archives; delete one to renew it.
With ``TEST_ALL_RELEASES=1``, each such test also runs on fresh files, which must have the layouts of the fixture.

A fixture doesn't age. The programs that open it get a clock that goes on where that of its writers has stopped.
Its keys and certificates were made for the test, and protect nothing.
"""

from __future__ import annotations

import json
import os
import sqlite3
import tarfile
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

FIXTURES = Path(__file__).with_name("fixtures")
#: When the writers start. The date is long past, so a test that depends on the real clock fails from its first run.
WRITTEN_AT = datetime(2025, 1, 1, tzinfo=UTC).timestamp()
MANIFEST = "manifest.json"


@dataclass
class OldFiles:
    """Fills a test's directory with the files of old releases."""

    directory: Path
    monkeypatch: pytest.MonkeyPatch
    are_fresh: bool

    def __call__(self, name: str, write: Callable[[], Any]) -> Any:
        """Returns the result of ``write`` as JSON. All programs that ``write`` starts must end before it returns."""
        archive = FIXTURES / f"{name}.tar.xz"
        may_create = "TEST_WRITE_FIXTURES" in os.environ
        if self.are_fresh:
            with tempfile.TemporaryDirectory() as scratch:
                self._write(write, fresh := Path(scratch, "fresh.tar.xz"))
                stored, written = layouts(archive), layouts(fresh)
            for file in stored.keys() & written.keys():  # Some files appear only after a delay.
                assert stored[file] == written[file], f"the release writes another {file} than {archive} has"
        elif archive.exists():
            unpack(archive, self.directory)
        else:
            assert may_create, f"{archive} is missing. Run `make upgrade-fixtures`, and commit it."
            self._write(write, archive)
        manifest = json.loads((self.directory / MANIFEST).read_text())
        self._set_clock(manifest["ended_at"])
        return manifest["result"]

    def _write(self, write: Callable[[], Any], archive: Path) -> None:
        behind_s = self._set_clock(WRITTEN_AT)
        with self.monkeypatch.context() as patch:
            patch.setenv("TEST_LASTING_CERTIFICATES", "1")
            manifest = {"result": write(), "ended_at": time.time() - behind_s}
        (self.directory / MANIFEST).write_text(json.dumps(manifest))
        pack(self.directory, archive)

    def _set_clock(self, now: float) -> float:
        """For the programs that start from now on. Returns the seconds by which their clock is behind."""
        behind_s = time.time() - now
        self.monkeypatch.setenv("TEST_CLOCK_BEHIND_S", str(behind_s))
        return behind_s


def pack(directory: Path, archive: Path) -> None:
    def portable(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if entry.name.endswith((".log", "/discovery")):  # They have the paths and ports of one machine.
            return None
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", int(WRITTEN_AT)
        return entry

    with tarfile.open(archive, "w:xz") as files:
        for path in sorted(directory.iterdir()):
            files.add(path, path.name, filter=portable)


def unpack(archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as files:
        # The filter "data" would drop the modes of private directories, and Python 3.11.2 has no filters.
        files.extraction_filter = lambda entry, _: entry
        files.extractall(directory)


def layouts(archive: Path) -> dict[Path, list[Any]]:
    """The version and the tables of each SQLite file."""
    found = {}
    with tempfile.TemporaryDirectory() as scratch:
        unpack(archive, Path(scratch))
        for file in [*Path(scratch).rglob("*.db"), *Path(scratch).rglob("*.store")]:
            with closing(sqlite3.connect(file)) as database:
                queries = "PRAGMA user_version", "SELECT sql FROM sqlite_master ORDER BY name"
                found[file.relative_to(scratch)] = [database.execute(query).fetchall() for query in queries]
    return found
