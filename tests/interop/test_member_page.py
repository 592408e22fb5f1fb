"""The program of the how-to about full members runs as written, beside the Erlang shell of that page."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.erlang.nodes import Epmd, Erlang
from harness.paths import ROOT

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/how-to/erlang-cluster.md").read_text()


def quoted(pattern: str) -> str:
    [found] = re.findall(pattern, PAGE, re.DOTALL)
    return str(found)


def test_both_sides_reach_each_other_by_global_names(epmd: Epmd, tmp_path: Path) -> None:
    command = [sys.executable, "-u", "-c", quoted(r"```python\n(# member\.py\n.*?)```")]
    with Erlang(epmd, "erl", cookie="secret") as erlang:
        erlang.eval(quoted(r"1> (register\(echo.*?)\n"))
        assert erlang.eval(quoted(r"`(global:register_name\(.*?)`")) == "yes"
        with subprocess.Popen(command, cwd=tmp_path, env=epmd.environment, stdout=subprocess.PIPE, text=True) as member:
            try:
                assert member.stdout is not None
                assert member.stdout.readline() == "(Atom('echo'), Atom('hello'))\n"
                erlang.eval(quoted(r"`(global:send\(.*?)`"))
                assert "hello" in member.stdout.readline()
            finally:
                member.kill()


def test_the_first_program_pings_calls_and_sends(epmd: Epmd, tmp_path: Path) -> None:
    code = quoted(r"```python\n(# join\.py\n.*?)```")
    command, promised = [sys.executable, "-u", "-c", code], re.findall(r"print\(.*  # (.*\n)", code)
    with Erlang(epmd, "erl", cookie="secret") as erlang:
        erlang.eval(quoted(r"1> (register\(echo.*?)\n"))
        with subprocess.Popen(command, cwd=tmp_path, env=epmd.environment, stdout=subprocess.PIPE, text=True) as joined:
            try:
                assert joined.stdout is not None
                assert [joined.stdout.readline() for _ in range(3)] == promised
            finally:
                joined.kill()
