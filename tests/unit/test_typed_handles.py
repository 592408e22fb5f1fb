"""pyright reports each wrong use in ``tests/typing/handles.py``, and nothing else.

``make lint`` shows the same for mypy, whose strict mode reports each ``ignore`` that hides no error.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.paths import ROOT

pytestmark = pytest.mark.slow

SOURCE = (ROOT / "tests/typing/handles.py").read_text()
WRONG = {number for number, line in enumerate(SOURCE.splitlines(), 1) if "# type: ignore" in line}


@pytest.fixture
def program(tmp_path: Path) -> Path:
    assert len(WRONG) == 19
    path = tmp_path / "handles.py"
    path.write_text(re.sub(r"# type: ignore.*", "", SOURCE))
    return path


def test_pyright(program: Path) -> None:
    """basedpyright is pyright with its own Node.js, so it downloads nothing. ``standard`` is pyright's default."""
    settings = {"typeCheckingMode": "standard", "extraPaths": [str(ROOT / "src")]}
    program.with_name("pyrightconfig.json").write_text(json.dumps(settings))
    command = [sys.executable, "-m", "basedpyright", "--pythonpath", sys.executable, "--project", program.parent]
    report = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    assert {int(number) for number in re.findall(r"handles\.py:(\d+):\d+ - error", report)} == WRONG, report
