"""``make test-upgrade`` runs these tests. A plain ``pytest`` leaves them out, because they build old releases."""

from __future__ import annotations

from pathlib import Path

import pytest

from upgrade.old_files import OldFiles
from upgrade.releases import COMMITS, TRIES_ALL, Release, built


@pytest.fixture(scope="session", params=COMMITS)
def release(request: pytest.FixtureRequest) -> Release:
    """Each release in turn."""
    return built(request.param)


@pytest.fixture(scope="session")
def last_release() -> Release:
    """The release whose nodes must work in one cluster with today's."""
    return built(COMMITS[-1])


@pytest.fixture(params=["fixture", "fresh"] if TRIES_ALL else ["fixture"])
def old_files(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OldFiles:
    return OldFiles(tmp_path, monkeypatch, are_fresh=request.param == "fresh")
