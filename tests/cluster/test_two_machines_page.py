"""``docs/guide/two-machines.md`` with its own files and commands. Network namespaces stand for the machines."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.net.switch import Switch
from harness.net.wire import Host
from harness.paths import ROOT
from harness.waiting import block_until

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/guide/two-machines.md").read_text().replace("10.0.0.", "10.99.0.")
FILES = dict(re.findall(r"^```(?:python|toml)\n# (\S+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
GET = "import sys, urllib.request; print(urllib.request.urlopen('http://localhost:9100' + sys.argv[1]).read().decode())"


def command(start: str) -> str:
    """The command of the page that begins so."""
    (found,) = set(re.findall(rf"^(?:\$ |ExecStart=\S+/bin/)({re.escape(start)}.*)", PAGE, re.MULTILINE))
    return found


class Machine:
    def __init__(self, host: Host, directory: Path) -> None:
        self.host = host
        self.directory = directory
        self.name = f"archive@{host.address}"
        self._environ = {"PATH": PATH, "XDG_DATA_HOME": str(directory), "BARREL_CONFIG": "node.toml"}
        directory.mkdir()
        for name, text in FILES.items():
            (directory / name).write_text(text)

    def start(self, line: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*self.host.inside, "sh", "-c", f"exec {line}"],
            cwd=self.directory,
            env=self._environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if "barrel start" not in line else None,
            text=True,
        )

    def run(self, line: str) -> str:
        printed, _ = self.start(line).communicate(timeout=60)
        return printed.strip()

    def get(self, path: str) -> str:
        return self.run(f'python -IS -c "{GET}" {path}')

    def is_ready(self) -> bool:
        return "Traceback" not in self.get("/readyz")

    def restarts(self) -> float:
        counts = re.findall(r"^barrel_p2p_supervisor_restarts_total\S* (\S+)", self.get("/metrics"), re.MULTILINE)
        return sum(map(float, counts))


@pytest.mark.costly
def test_the_archive_takes_uploads_obeys_its_flag_and_outlasts_an_outage(tmp_path: Path) -> None:
    with Switch(2) as switch, ExitStack() as stack:
        first, second = (Machine(host, tmp_path / host.address) for host in switch.hosts)
        first.run(command("barrel cookie"))
        shutil.copy(first.directory / "cluster-secret", second.directory)

        def start(machine: Machine, line: str) -> subprocess.Popen[str]:
            machine.run(command("mkdir"))
            node = stack.enter_context(machine.start(line.replace(first.name, machine.name)))
            stack.callback(node.kill)
            return node

        def upload() -> str:
            return second.run(command("python upload.py"))

        by_hand = start(first, command(f"barrel start {first.name} &").removesuffix("&"))
        by_systemd = start(second, command(f"barrel start {first.name} --config"))
        block_until(lambda: first.is_ready() and second.is_ready(), 60)

        worker, _, path = upload().split()
        (machine,) = [machine for machine in (first, second) if machine.name == worker]
        assert (machine.directory / path).read_text() == FILES["node.toml"]
        assert "barrel_p2p_service_calls_total" in machine.get("/metrics")

        first.run(command("barrel maps put"))
        refusal = upload()
        assert f"\n{refusal}\n" in PAGE and "read-only" in refusal
        first.run(command("barrel maps delete"))

        first.run(command("mv files"))
        block_until(lambda: upload().startswith("not uploaded"), 60)
        block_until(lambda: first.restarts() > 3, 60)  # more than a supervisor allows without a backoff
        assert upload().startswith(f"{second.name} has ")

        first.run(command("mv gone"))
        by_systemd.terminate()
        assert by_systemd.wait(120) == 0
        block_until(lambda: upload().startswith(f"{first.name} has "), 60)
        assert by_hand.poll() is None

        stack.callback(stack.enter_context(first.start("env " + command("METRICS_PORT").removesuffix("&"))).kill)
        block_until(lambda: upload().startswith(f"archive-2@{first.host.address} has "), 60)
