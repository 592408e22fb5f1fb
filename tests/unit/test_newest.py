"""The script of ``make test-newest``."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from harness.paths import ROOT


def test_without_micromamba_it_says_what_is_missing(tmp_path: Path) -> None:
    for tool in ("bash", "dirname", "mkdir"):
        (tmp_path / tool).symlink_to(str(shutil.which(tool)))
    variables = {"PATH": str(tmp_path), "TEST_NEWEST": str(tmp_path / "newest")}
    ended = subprocess.run([ROOT / ".ci" / "newest", "install"], env=variables, capture_output=True, text=True)
    assert ended.returncode == 1 and "Install micromamba" in ended.stderr
