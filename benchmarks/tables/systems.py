"""Starts three nodes of each system. They don't know each other until they get the command ``join``."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.messages.systems import epmd
from benchmarks.messages.systems.otp import COOKIE, DELAY_SEND, Otp, newest
from benchmarks.support.child import Child, python
from benchmarks.support.erlang_library import Build
from benchmarks.support.hosts import Host, free_tcp_ports

SOURCE: Final = Path(__file__).with_name("tables_peer.erl")

#: Gets an empty directory. The nodes end with the stack.
Start = Callable[[ExitStack, Sequence[Host], Path], list[Child]]


def ours(stack: ExitStack, hosts: Sequence[Host], directory: Path, *, package: Path | None = None) -> list[Child]:
    """``package`` is the directory of another build of the library."""
    names = [f"tables{number}@{host.address}" for number, host in enumerate(hosts)]
    ports = [str(port) for port in free_tcp_ports(len(hosts))]
    env = None if package is None else {"PYTHONPATH": str(package)}
    nodes = []
    for name, port, host in zip(names, ports, hosts, strict=True):
        command = python("tables.peer", name, port, names[0], ports[0], str(directory / name))
        nodes.append(_start(stack, name, [*host.inside, *command], env))
    return nodes


def otp(stack: ExitStack, hosts: Sequence[Host], directory: Path, *, batches: bool = False) -> list[Child]:
    subprocess.run([newest("erlc"), "-o", str(directory), str(SOURCE)], check=True)
    epmds = epmd.on_each(hosts, newest("epmd"))
    for daemon in epmds:
        stack.callback(daemon.stop)
    names = [f"tables{number}@{host.address}" for number, host in enumerate(hosts)]
    nodes = []
    for name, host in zip(names, hosts, strict=True):
        # Schedulers that spin would take the cores of the other nodes, and count as work.
        command = [
            *host.inside, newest("erl"), "-noshell", "-name", name, "-setcookie", COOKIE, "-start_epmd", "false",
            "+sbwt", "none", "-kernel", "inet_dist_use_interface", "{" + host.address.replace(".", ",") + "}",
            "-mnesia", "dir", f'"{directory / name}"', "-pa", str(directory), "-s", "tables_peer", "main",
            *(DELAY_SEND if batches else ()), "-extra", names[0],
        ]  # fmt: skip
        nodes.append(_start(stack, name, command, {"ERL_EPMD_PORT": str(epmds[0].port)}))
    return nodes


def library(build: Build, stack: ExitStack, hosts: Sequence[Host], directory: Path) -> list[Child]:
    subprocess.run([newest("erlc"), "-o", directory, SOURCE, SOURCE.with_name("library_peer.erl")], check=True)
    names = [f"tables{number}@{host.address}" for number, host in enumerate(hosts)]
    arguments = ["+sbwt", "none", "-s", "library_peer", "main", "-extra", names[0]]
    nodes = []
    for name, host in zip(names, hosts, strict=True):
        nodes.append(build.start(newest("erl"), name, host, directory, arguments))
        stack.callback(nodes[-1].stop)
        nodes[-1].wait_ready()
    return nodes


def why_no_otp() -> str | None:
    if (why := Otp("otp", tls=False).missing()) is not None:
        return why
    command = [newest("erl"), "-noshell", "-eval", "halt(case code:which(mnesia) of non_existing -> 1; _ -> 0 end)"]
    return "Mnesia is not installed (Debian: erlang-mnesia)" if subprocess.run(command).returncode else None


def _start(stack: ExitStack, name: str, command: list[str], env: dict[str, str] | None) -> Child:
    child = Child(name, command, env=env)
    stack.callback(child.stop)
    child.wait_ready()
    return child
