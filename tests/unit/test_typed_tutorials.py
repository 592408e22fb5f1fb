"""mypy accepts the programs of the guide."""

import re
import subprocess
import sys

import pytest

from harness.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.cpu_bound]


def test_mypy_accepts_each_program(tmp_path):
    for page in [*ROOT.glob("docs/guide/*.md"), ROOT / "docs/how-to/phoenix.md"]:
        for name, code in re.findall(r"```python\n# (\w+\.py)\n(.*?)```", page.read_text(), re.DOTALL):
            (tmp_path / name).write_text(code)
    assert len(list(tmp_path.iterdir())) >= 5
    command = [sys.executable, "-m", "mypy", "--check-untyped-defs", "."]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
