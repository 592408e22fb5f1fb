"""A PostgreSQL server of a test's own::

    with Postgres() as server:
        store = PostgresStore(server.new_database())

``Postgres(host.address, inside=host.inside)`` listens in a network namespace.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Self

from harness import needs
from harness.net.ports import reserve_port
from harness.os_process import state_and_parent
from harness.waiting import block_until

if sys.platform != "win32":
    import pwd

USER = "shop"  # owns its databases, and is no superuser
PASSWORD = "correct-horse-battery"
LIMIT = 60.0  # seconds for a start or a stop on a busy machine


def programs() -> Path:
    """The directory of the server's programs."""
    return Path(needs.program("initdb")).resolve().parent


class Postgres:
    """``parent`` holds the files, and the server's user must be able to enter it. A benchmark needs a real disk."""

    def __init__(
        self,
        address: str = "127.0.0.1",
        *,
        inside: Sequence[str] = (),
        parent: Path | None = None,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        needs.unix("the harness steers PostgreSQL with signals")
        self.address = address
        self.port = 5432 if inside else reserve_port(address)
        self._inside = list(inside)
        self._parent = parent
        self._settings = {"shared_buffers": "16MB", "dynamic_shared_memory_type": "mmap", **(settings or {})}
        self._numbers = itertools.count()
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._directory = Path(tempfile.mkdtemp(prefix="postgres-", dir=self._parent))
        self._data = self._directory / "data"
        try:
            self._create()
            self.start()
            self.sql(f"CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._end(signal.SIGQUIT)
        shutil.rmtree(self._directory)

    def url(self, database: str) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"postgresql://{USER}:{PASSWORD}@{host}:{self.port}/{database}"

    def new_database(self, name: str | None = None) -> str:
        """Make an empty database, and return its URL."""
        name = name or f"shop{next(self._numbers)}"
        self.sql(f"CREATE DATABASE {name} OWNER {USER}")
        return self.url(name)

    def new_schema(self) -> str:
        """Make an empty schema, and return a URL that uses it. This is cheaper than a database."""
        name = f"shop{next(self._numbers)}"
        self.sql(f"CREATE SCHEMA {name} AUTHORIZATION {USER}")
        return f"{self.url('postgres')}?search_path={name}"

    def sql(self, statement: str, database: str = "postgres") -> str:
        """Run a statement as the superuser. This uses a Unix socket, so it works across namespaces."""
        return _run([str(programs() / "psql"), "-XAtq", *self._place(database), "-c", statement])

    def dump(self, database: str) -> str:
        lines = _run([str(programs() / "pg_dump"), *self._place(database)]).splitlines()
        # Another version of the server may lack these settings and commands.
        return "\n".join(line for line in lines if not line.startswith(("SET ", "\\restrict", "\\unrestrict")))

    def restore(self, database: str, dump: str) -> None:
        _run([str(programs() / "psql"), "-Xq", "-v", "ON_ERROR_STOP=1", *self._place(database)], dump)

    def _place(self, database: str) -> list[str]:
        return ["-h", str(self._directory), "-p", str(self.port), "-U", "postgres", "-d", database]

    def start(self) -> None:
        """Start the server unless it runs, and wait until it accepts connections."""
        if self._process is not None:
            return
        log, status = self._directory / "log", self._data / "postmaster.pid"
        status.unlink(missing_ok=True)  # after a kill, it would still say "ready"
        with log.open("ab") as output:
            command = [*self._inside, *_as_owner(), str(programs() / "postgres"), "-D", str(self._data)]
            process = self._process = subprocess.Popen(command, stdout=output, stderr=output, cwd="/")

        def ready() -> bool:
            assert process.poll() is None, log.read_text()
            return status.exists() and "ready" in status.read_text().split()

        block_until(ready, LIMIT)

    def stop(self) -> None:
        """Shut down in order, and end all sessions."""
        self._end(signal.SIGINT)

    def restart(self) -> None:
        self.stop()
        self.start()

    def kill(self) -> None:
        """Kill all processes of the server. What was only in their memory is lost."""
        assert self._process is not None
        pid = self._process.pid
        os.kill(pid, signal.SIGSTOP)  # so that it starts no more children
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        children = [path for path in Path("/proc").glob("[0-9]*") if state_and_parent(path)[1] == str(pid)]
        for child in children:
            os.kill(int(child.name), signal.SIGKILL)
        block_until(lambda: all(state_and_parent(child)[0] == "Z" for child in children), LIMIT)
        self._end(signal.SIGKILL)

    @contextlib.contextmanager
    def pooler(self, *, sessions: int) -> Iterator[int]:
        """Run PgBouncer in transaction mode, and yield its port. It uses the sessions of the server in turn."""
        program = needs.program("pgbouncer")
        port = reserve_port(self.address)
        users, settings, log = (self._directory / f"pooler-{port}.{suffix}" for suffix in ("users", "ini", "log"))
        users.write_text(f'"{USER}" "{PASSWORD}"\n')
        settings.write_text(
            f"[databases]\n* = host={self.address} port={self.port}\n[pgbouncer]\n"
            f"listen_addr = {self.address}\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = scram-sha-256\nauth_file = {users}\n"
            f"pool_mode = transaction\ndefault_pool_size = {sessions}\nserver_round_robin = 1\n"
        )
        with log.open("wb") as output:
            process = subprocess.Popen([*_as_owner(), program, str(settings)], stdout=output, stderr=output, cwd="/")

        def ready() -> bool:
            assert process.poll() is None, log.read_text()
            return "process up" in log.read_text()

        try:
            block_until(ready, LIMIT)
            yield port
        finally:
            process.kill()
            process.wait(LIMIT)

    def _create(self) -> None:
        _give_to_owner(self._directory)
        _run([*_as_owner(), "cp", "-Rp", str(Path(_template().name, "data")), str(self._data)])
        (self._data / "pg_hba.conf").write_text("local all all trust\nhost all all all scram-sha-256\n")
        place = {"listen_addresses": self.address, "port": self.port, "unix_socket_directories": self._directory}
        with (self._data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in {**place, **self._settings}.items())

    def _end(self, how: signal.Signals) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(how)
            process.wait(LIMIT)


@cache
def _template() -> tempfile.TemporaryDirectory[str]:
    """The files of a new server. A copy is much faster than ``initdb``."""
    directory = tempfile.TemporaryDirectory(prefix="postgres-")
    _give_to_owner(Path(directory.name))
    options = ["--no-sync", "--no-locale", "--encoding=UTF8", "--username=postgres", "--auth=trust", "--wal-segsize=4"]
    _run([*_as_owner(), str(programs() / "initdb"), *options, str(Path(directory.name, "data"))])
    return directory


def _give_to_owner(directory: Path) -> None:
    if os.geteuid() == 0:
        shutil.chown(directory, _owner().pw_uid, _owner().pw_gid)


def _owner() -> pwd.struct_passwd:
    with contextlib.suppress(KeyError):
        return pwd.getpwnam("postgres")
    return pwd.getpwnam("nobody")


def _as_owner() -> list[str]:
    """The command in front of the server's programs, which refuse to run as root."""
    if os.geteuid() != 0:
        return []
    return ["setpriv", f"--reuid={_owner().pw_uid}", f"--regid={_owner().pw_gid}", "--clear-groups"]


def _run(command: list[str], text: str | None = None) -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, cwd="/", timeout=LIMIT)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()
