"""PostgreSQL servers with default settings, which flush every commit."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from benchmarks.support.child import ChildError, Daemon
from benchmarks.support.hosts import HERE, Host, free_tcp_ports


def programs() -> Path | None:
    """The directory of the server's programs. Debian keeps them off the PATH."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(found).resolve().parent if found else None


def version() -> str:
    return _run(HERE, "postgres", "--version").split()[2]


def start(stack: ExitStack, directory: Path, host: Host = HERE, *, standbys: int = 0) -> str:
    """Start a primary in a new directory, and return its URL. If it has standbys, a commit waits for one of them."""
    directory.mkdir(mode=0o700)
    password, password_file = secrets.token_hex(), directory / "password"
    password_file.write_text(password)
    if os.geteuid() == 0:
        for path in (directory, password_file):
            shutil.chown(path, "postgres")
    ports = free_tcp_ports(1 + standbys)
    url = f"postgresql://postgres:{password}@{host.address}:{ports[0]}/postgres"
    for number, port in enumerate(ports):
        data = directory / str(number)
        if number == 0:
            options = ("--username=postgres", f"--pwfile={password_file}", "--no-locale", "--encoding=UTF8")
            _run(host, "initdb", *options, str(data))
            (data / "pg_hba.conf").write_text("host all,replication postgres samenet scram-sha-256\n")
        else:
            _run(host, "pg_basebackup", "-d", url, "-D", str(data), "--write-recovery-conf", "--checkpoint=fast")
        settings = [f"--listen_addresses={host.address}", f"--port={port}", "--unix_socket_directories="]
        if standbys:
            settings.append("--synchronous_standby_names=ANY 1 (*)")
        server = Daemon("postgres", _command(host, "postgres", "-D", str(data), *settings))
        stack.callback(server.stop, signal.SIGQUIT)  # SIGKILL would leave its children and its shared memory
        server.wait_for("started streaming WAL" if number else "ready to accept connections")
    return url


def _command(host: Host, program: str, *arguments: str) -> list[str]:
    if (directory := programs()) is None:
        raise ChildError("PostgreSQL is not installed: run `make postgres`")
    # The server refuses to run as root.
    user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if os.geteuid() == 0 else []
    return [*host.inside, *user, str(directory / program), *arguments]


def _run(host: Host, program: str, *arguments: str) -> str:
    done = subprocess.run(_command(host, program, *arguments), capture_output=True, text=True, cwd="/", timeout=120)
    if done.returncode:
        raise ChildError(f"{program} failed: {done.stderr}")
    return done.stdout
