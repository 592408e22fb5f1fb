"""The released commits, built from this repository's history. ``python tests/upgrade/releases.py`` builds ``COMMITS``.

The builds are kept in ``.cache/releases``, or in the directory that ``TEST_RELEASES`` names.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import venv
from dataclasses import dataclass
from pathlib import Path

import pytest

V0_1_0_FIRST = "66c94ce"  # 0.1.0 had two builds
V0_1_0 = "88e6931"
V0_2_0 = "3a78c804"
V0_3_0 = "40af53f0"
V0_4_0 = "c10fd7d1"
V0_5_0 = "ac7c5c1f"
V0_6_0 = "8009038c"
V0_7_0 = "03a80740"
V0_8_0 = "84715570"
V0_9_0 = "a23cd091"
V0_10_0 = "262959d8"
V0_11_0 = "e4b24864"
V0_12_0 = "501ef2f8"
V0_13_0 = "5f41eab9"
V0_14_0 = "24f6bc1f"
#: Every release, the oldest first.
RELEASES = (
    V0_1_0_FIRST,
    V0_1_0,
    V0_2_0,
    V0_3_0,
    V0_4_0,
    V0_5_0,
    V0_6_0,
    V0_7_0,
    V0_8_0,
    V0_9_0,
    V0_10_0,
    V0_11_0,
    V0_12_0,
    V0_13_0,
    V0_14_0,
)
TRIES_ALL = bool(os.environ.get("TEST_ALL_RELEASES"))
#: The releases that the tests build and run. The files of the others come from ``old_files.py``.
COMMITS = RELEASES if TRIES_ALL else RELEASES[-1:]

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("TEST_RELEASES") or ROOT / ".cache" / "releases").resolve()


class BuildError(Exception):
    """A release could not be built."""


@dataclass(frozen=True)
class Release:
    """One version of the library."""

    commit: str
    #: Its sources, examples and documentation.
    tree: Path
    #: An interpreter that imports this version. Its ``barrel`` command is in the same directory.
    python: Path


#: The code under test, for tests that treat it as one more version.
TODAY = Release("today", ROOT, Path(sys.executable))


def since(first: str) -> tuple[str, ...]:
    """A release and all later ones."""
    return RELEASES[RELEASES.index(first) :]


def between(first: str, last: str = RELEASES[-1]) -> tuple[str, ...]:
    """The ``COMMITS`` from one release to another, with both ends."""
    return tuple(each for each in since(first) if last in since(each) and each in COMMITS)


def needs_release(commit: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(commit not in COMMITS, reason=f"only TEST_ALL_RELEASES=1 builds {commit}")


def built(commit: str) -> Release:
    """The release of that commit. The first caller builds it, and others wait."""
    home = CACHE / commit
    release = Release(commit, home / "tree", home / "venv" / "bin" / "python")
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{commit}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (home / "complete").exists():
            print(f"building the release {commit} into {home} (a minute or two)", flush=True)
            shutil.rmtree(home, ignore_errors=True)
            release.tree.mkdir(parents=True)
            with tempfile.TemporaryDirectory(dir=home) as scratch:
                _export(release, Path(scratch))
                _install(release, _wheel(release, Path(scratch)))
            (home / "complete").touch()
    return release


def _export(release: Release, scratch: Path) -> None:
    archive = scratch / "tree.tar"
    try:
        _run("git", "archive", "--output", archive, release.commit, cwd=ROOT)
    except BuildError as error:
        raise BuildError(
            f"the release {release.commit} is not in the history of {ROOT}. The upgrade tests need a full clone. "
            "In a shallow clone, run `git fetch --unshallow`."
        ) from error
    # With the commit's old file times, cargo would take today's extension for a fresh build of these sources.
    _run("tar", "--extract", "--touch", "--file", archive, cwd=release.tree)


def _wheel(release: Release, scratch: Path) -> Path:
    """Build without optimization, which takes a fraction of the time."""
    manifest = tomllib.loads((release.tree / "rust" / "Cargo.toml").read_text())
    profile = "quick" if "quick" in manifest["profile"] else "dev"
    compiled = ROOT / "rust" / "target" / "quick"
    if profile == "quick" and compiled.is_dir():  # `make setup` has compiled most of the dependencies
        shutil.copytree(compiled, scratch / "target" / "quick")
    crate = f"profile.{profile}.package.{manifest['package']['name']}"
    settings = [f"{crate}.opt-level=0", f"{crate}.debug=false", "profile.dev.debug=false", "build.incremental=false"]
    if profile == "quick":  # With the release's own settings, cargo would compile those dependencies again.
        today = tomllib.loads((ROOT / "rust" / "Cargo.toml").read_text())
        settings += _flattened("profile.quick", today["profile"]["quick"])
    _run(
        Path(sysconfig.get_path("scripts")) / "maturin",
        *("build", "--locked", "--profile", profile, "--interpreter", sys.executable),
        *("--auditwheel", "skip", "--target-dir", scratch / "target", "--out", scratch),
        *(f"--config={setting}" for setting in settings),
        cwd=release.tree,
    )
    (wheel,) = scratch.glob("*.whl")
    return wheel


def _flattened(key: str, value: object) -> list[str]:
    """A table of TOML as arguments of cargo's ``--config``."""
    if not isinstance(value, dict):
        return [f"{key}={json.dumps(value)}"]
    return [setting for name, inner in value.items() for setting in _flattened(f"{key}.{name}", inner)]


def _install(release: Release, wheel: Path) -> None:
    environment = release.python.parents[1]
    venv.create(environment, symlinks=True)
    _run(sys.executable, "-m", "pip", "--python", release.python, "install", wheel, cwd=environment)
    # The optional dependencies come from today's environment. Python doesn't read the .pth files in a directory
    # that is added like this, so today's sources stay out of reach.
    (packages,) = environment.glob("lib/python*/site-packages")
    (packages / "optional.pth").write_text(sysconfig.get_path("purelib") + "\n")


def _run(*command: str | Path, cwd: Path) -> None:
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        raise BuildError(f"`{' '.join(map(str, command))}` failed:\n{done.stdout}")


if __name__ == "__main__":
    try:
        for commit in sys.argv[1:] or COMMITS:
            built(commit)
    except BuildError as error:
        sys.exit(str(error))
