"""Real Erlang nodes for tests: an epmd, and ``erl`` nodes that evaluate the expressions of the test.

::

    with Epmd() as epmd, Erlang(epmd, "erl") as erlang:
        assert erlang.eval("1 + 1.") == "2"
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
from collections.abc import Sequence
from ipaddress import IPv6Address
from pathlib import Path
from typing import Self

from harness import needs
from harness.net.ports import reserve_port
from harness.os_process import Command
from harness.waiting import Stuck, block_until

COOKIE = "interop-cookie"
HOST = "127.0.0.1"
TIMEOUT = 30.0  # seconds for one answer of a node on a busy machine

# Reads lines of expressions, evaluates them in one process, and prints each value on one line.
LOOP = """
Loop = fun Loop(Bindings) ->
  case io:get_line("") of
    eof -> erlang:halt(0);
    Line ->
      Next = try
        {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(Line)),
        {ok, Exprs} = erl_parse:parse_exprs(Tokens),
        {value, Value, New} = erl_eval:exprs(Exprs, Bindings),
        io:format("= ~0tp~n", [Value]),
        New
      catch C:R -> io:format("! ~0tp~n", [{C, R}]), Bindings end,
      Loop(Next)
  end end,
io:setopts([{encoding, unicode}]),
io:format("ready~n"), Loop([]).
"""


class Epmd:
    """An epmd on a port of its own. No daemon stays behind, and no other node is in the way.

    Args:
        host: The address of the host. The names of its nodes end with it.
        inside: The command in front of every program that runs on that host (see ``harness.net.wire``).
        port: The port of epmd, the same on all hosts of a cluster.
    """

    def __init__(self, host: str = HOST, inside: Sequence[str] = (), port: int | None = None) -> None:
        self.host = host
        self.inside = list(inside)
        self.port = port or reserve_port()
        self.environment = {
            **os.environ,
            "ERL_EPMD_PORT": str(self.port),
            "ERL_EPMD_ADDRESS": host,
            "ERL_CRASH_DUMP_SECONDS": "0",  # a node that crashes on purpose leaves no file behind
        }
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        epmd = [*self.inside, needs.program("epmd"), "-port", str(self.port)]
        self.process = subprocess.Popen([*epmd, "-address", self.host])  # it listens on 127.0.0.1, too
        names = [*epmd, "-names"]  # fails until epmd listens
        block_until(lambda: subprocess.run(names, capture_output=True).returncode == 0, TIMEOUT)

    def port_of(self, alive: str) -> int:
        """The port of a node, by PORT_PLEASE2_REQ."""
        with self._open() as epmd:
            epmd.sendall((len(alive) + 1).to_bytes(2, "big") + b"z" + alive.encode())
            reply = epmd.recv(1024)
        assert reply[:2] == b"w\0", f"epmd does not know {alive}"
        return int.from_bytes(reply[2:4], "big")

    def register(self, alive: str, port: int) -> socket.socket:
        """Register a node by ALIVE2_REQ. It stays registered while the socket is open."""
        name = alive.encode()
        body = b"x" + port.to_bytes(2, "big") + b"M\0\0\x06\0\x06" + len(name).to_bytes(2, "big") + name + b"\0\0"
        epmd = self._open()
        epmd.sendall(len(body).to_bytes(2, "big") + body)
        assert epmd.recv(16)[1] == 0, f"epmd does not take {alive}"
        return epmd

    def _open(self) -> socket.socket:
        return socket.create_connection((self.host, self.port), timeout=TIMEOUT)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def end_daemon(self) -> None:
        """End an epmd that somebody else started on our port. It refuses while nodes are registered."""
        subprocess.run([needs.program("epmd"), "-port", str(self.port), "-kill"], check=True, stdout=subprocess.DEVNULL)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


class Erlang(Command):
    """An ``erl`` node. All expressions run in one process, and share its variables and its mailbox.

    Args:
        flags: More arguments of the command line.
        short: Whether the node has a short name, ``alive@localhost``.
        cwd: Its working directory.
    """

    def __init__(
        self, epmd: Epmd, alive: str, *flags: str, cookie: str = COOKIE, short: bool = False, cwd: Path | None = None
    ) -> None:
        name = f"{alive}@{'localhost' if short else epmd.host}"
        interface = "{" + epmd.host.replace(".", ",") + "}"
        if ":" in epmd.host:
            interface = "{" + ",".join(f"16#{part}" for part in IPv6Address(epmd.host).exploded.split(":")) + "}"
        options = ["-noshell", "-sname" if short else "-name", name, "-setcookie", cookie, "-start_epmd", "false"]
        options += ["-kernel", "inet_dist_use_interface", interface, "-kernel", "logger_level", "error"]
        words = [*epmd.inside, needs.program("erl"), *options, *flags, "-eval", LOOP.replace("\n", " ")]
        super().__init__(name, words, cwd=cwd, env=epmd.environment)
        self.printed: list[str] = []
        self.await_start()

    def eval(self, expressions: str) -> str:
        """The value of the expressions, as ``~0tp`` prints it. AssertionError if they raise."""
        self.send(expressions)
        return self.answer()

    async def ask(self, expressions: str) -> str:
        """``eval`` that doesn't block the event loop."""
        return await asyncio.get_running_loop().run_in_executor(None, self.eval, expressions)

    def send(self, expressions: str) -> None:
        self.tell(" ".join(expressions.split()))

    def answer(self) -> str:
        while not (line := self.line()).startswith("= "):
            assert not line.startswith("! "), line
            self.printed.append(line)
        return line[2:]

    def failure(self, text: str) -> Stuck:
        return super().failure(f"{text}: {self.printed}")
