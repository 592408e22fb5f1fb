"""``ssh -L`` between two hosts, with a server of its own and throw-away keys."""

from __future__ import annotations

import getpass
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.support.child import Daemon
from benchmarks.support.hosts import Host, free_tcp_ports

SSHD: Final = shutil.which("sshd", path=f"{os.environ['PATH']}{os.pathsep}/usr/sbin")


def why_missing() -> str | None:
    return None if SSHD and shutil.which("ssh") else "it needs ssh and sshd (apt-get install openssh-server)"


def version() -> str:
    return subprocess.run(["ssh", "-V"], capture_output=True, text=True).stderr.split()[0].rstrip(",").split("_")[-1]


def forward(stack: ExitStack, directory: Path, near: Host, far: Host, server_port: str) -> str:
    """Return a port of ``near`` that leads to a port of ``far``. The ciphers are the defaults."""
    assert SSHD is not None
    host_key, user_key, known_hosts = (directory / name for name in ("ssh-host", "ssh-user", "ssh-known"))
    for key in (host_key, user_key):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    ssh_port, local_port = free_tcp_ports(2)
    known_hosts.write_text(f"[{far.address}]:{ssh_port} {host_key.with_suffix('.pub').read_text()}")
    if os.geteuid() == 0:  # Debian's sshd needs this directory, which only its service creates.
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    server_options = {
        "ListenAddress": f"{far.address}:{ssh_port}",
        "HostKey": host_key,
        "AuthorizedKeysFile": user_key.with_suffix(".pub"),
        "AuthenticationMethods": "publickey",
        "StrictModes": "no",
        "PermitOpen": f"127.0.0.1:{server_port}",
        "MaxSessions": 0,
        "PidFile": "none",
    }
    server = Daemon("sshd", [*far.inside, SSHD, "-D", "-e", "-f", os.devnull, *_arguments(server_options)])
    stack.callback(server.stop)
    server.wait_for("Server listening")
    client_options = {
        "Port": ssh_port,
        "IdentityFile": user_key,
        "IdentityAgent": "none",
        "UserKnownHostsFile": known_hosts,
        "BatchMode": "yes",
        "LocalForward": f"127.0.0.1:{local_port} 127.0.0.1:{server_port}",
        "ExitOnForwardFailure": "yes",
        "PermitLocalCommand": "yes",
        "LocalCommand": "echo ready",
    }
    destination = f"{getpass.getuser()}@{far.address}"
    client = Daemon("ssh", [*near.inside, "ssh", "-N", "-F", os.devnull, *_arguments(client_options), destination])
    stack.callback(client.stop)
    client.wait_ready()
    return str(local_port)


def _arguments(options: dict[str, object]) -> list[str]:
    return [f"-o{name}={value}" for name, value in options.items()]
