"""Start three servers of a system on loopback, and return its calling program. All end with the ``stack``."""

from __future__ import annotations

import json
import secrets
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from benchmarks.support import postgres
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.hosts import free_tcp_ports
from benchmarks.support.publishing import our_version

SERVERS: Final = 3
TIMEOUT_S: Final = 90.0
NPM_PACKAGES: Final = Path(__file__).parents[2] / ".cache" / "restate" / "node_modules" / "@restatedev"
RESTATE_CONFIG: Final = """
node-name = "node{number}"
base-dir = "{directory}"
disable-telemetry = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "127.0.0.1"
bind-address = "127.0.0.1:{fabric}"
advertised-address = "http://127.0.0.1:{fabric}"
advertised-host = "127.0.0.1"
auto-provision = {is_first}
default-replication = 2
default-num-partitions = 3
metadata-client.addresses = {members}
admin.bind-address = "127.0.0.1:{admin}"
ingress.bind-address = "127.0.0.1:{ingress}"
"""


@dataclass(frozen=True)
class Ours:
    """``build`` is the directory of another build of the library."""

    build: Path | None = None

    def missing(self) -> str | None:
        return None

    def versions(self) -> dict[str, str]:
        return {"barrel_p2p": our_version()}

    def start(self, stack: ExitStack, directory: Path) -> Child:
        hosts = [f"host{number}@127.0.0.1" for number in range(SERVERS)]
        shared = {"cookie": secrets.token_hex(), "contact_nodes": hosts[:1], "discovery_dir": f"{directory}/discovery"}
        env = None if self.build is None else {"PYTHONPATH": str(self.build)}
        for name in hosts:
            _start(stack, "our_host", env, name=name, data_dir=f"{directory}/{name}", **shared).wait_ready(TIMEOUT_S)
        return _start(
            stack, "our_caller", env, hosts=hosts, name="web@127.0.0.1", data_dir=f"{directory}/web", **shared
        )


class Postgres:
    def missing(self) -> str | None:
        return None if postgres.programs() else "it isn't installed; run `make postgres`"

    def versions(self) -> dict[str, str]:
        return {"PostgreSQL": postgres.version(), "asyncpg": version("asyncpg")}

    def start(self, stack: ExitStack, directory: Path) -> Child:
        return _start(stack, "postgres_caller", url=postgres.start(stack, directory, standbys=SERVERS - 1))


class Restate:
    def __init__(self) -> None:
        self._server = next(NPM_PACKAGES.glob("restate-server-*/bin/restate-server"), None)

    def missing(self) -> str | None:
        is_installed = self._server and all(map(find_spec, ("restate", "granian", "aiohttp")))
        return None if is_installed else "it isn't installed; run `make restate`"

    def versions(self) -> dict[str, str]:
        server = subprocess.check_output([str(self._server), "--version"], text=True).split()[1]
        return {"Restate": server, "restate-sdk": version("restate-sdk")}

    def start(self, stack: ExitStack, directory: Path) -> Child:
        directory.mkdir()
        service, *ports = free_tcp_ports(1 + 3 * SERVERS)
        fabrics, admins, ingresses = ports[::3], ports[1::3], ports[2::3]
        for number in range(SERVERS):
            config = directory / f"node{number}.toml"
            text = RESTATE_CONFIG.format(
                number=number,
                directory=directory,
                is_first=json.dumps(number == 0),
                members=json.dumps(list(map(_url, fabrics))),
                fabric=fabrics[number],
                admin=admins[number],
                ingress=ingresses[number],
            )
            config.write_text(text)
            stack.callback(Daemon("restate", [str(self._server), "--config-file", str(config)]).stop)
        _start(stack, "restate_service", port=service)
        urls = list(map(_url, ingresses))
        return _start(stack, "restate_caller", admin=_url(admins[0]), ingresses=urls, service=_url(service))


SYSTEMS: Final = {"ours": Ours(), "postgres": Postgres(), "restate": Restate()}


def _start(stack: ExitStack, role: str, env: dict[str, str] | None = None, **options: Any) -> Child:
    """The program is killed at the end, because a graceful stop would hand over thousands of entities."""
    child = Daemon(role, python("durable.programs", role, json.dumps(options)), env=env)
    stack.callback(child.stop)
    return child


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"
