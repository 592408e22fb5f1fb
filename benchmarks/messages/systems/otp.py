"""Two stock Erlang nodes: distribution over TCP, and over TLS with certificates on both sides."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from benchmarks.messages.certificates import write_certificates
from benchmarks.messages.plan import PAIR_WORKS
from benchmarks.messages.systems import epmd
from benchmarks.messages.systems.pair import Pair
from benchmarks.support.child import Child
from benchmarks.support.hosts import HERE, LOOPBACK, Host, Network

SOURCE: Final = Path(__file__).parent.parent / "erlang" / "bench_peer.erl"
CONDA: Final = Path(os.environ.get("TEST_NEWEST") or Path(__file__).parents[3] / ".cache" / "newest")  # .ci/newest
COOKIE: Final = "bench-cookie"
#: By default, ``inet_tcp`` makes a system call for each message. With this it writes all that wait, as TLS does.
DELAY_SEND: Final = (
    *("-kernel", "inet_dist_connect_options", "[{delay_send,true}]"),
    *("-kernel", "inet_dist_listen_options", "[{delay_send,true}]"),
)


@dataclass(frozen=True, slots=True)
class Otp:
    name: str
    tls: bool
    network: Network = LOOPBACK
    batches: bool = False
    works = PAIR_WORKS
    alone = False

    def missing(self) -> str | None:
        for program in ("erl", "erlc", "epmd"):
            if shutil.which(newest(program)) is None:
                return f"no {program} on this machine (Debian: apt-get install erlang-base erlang-ssl)"
        if self.tls and "ssl" not in _ask_erl(newest("erl"), "code:lib_dir(ssl)"):
            return "Erlang's ssl application is not installed (Debian: erlang-ssl)"
        return None

    def versions(self) -> dict[str, str]:
        release, erts = _version(newest("erl"))
        return {"otp": f"{release} (erts {'.'.join(map(str, erts))})"}

    def start(self, directory: Path) -> Pair:
        hosts = self.network.hosts[:2]
        nodes = Nodes(directory, hosts, tls=self.tls, batches=self.batches)
        try:
            names = [f"bench_{self.name}_{side}@{host.address}" for side, host in zip("ab", hosts, strict=True)]
            children = [nodes.start(names[me], names[1 - me], hosts[me]) for me in (0, 1)]
            for child in children:
                child.wait_ready()
            return Pair(*children, tuple(nodes.epmds))
        except BaseException:
            nodes.close()
            raise


class Nodes:
    """Erlang VMs that share a compiled program, the epmd of their host and, over TLS, certificates."""

    def __init__(self, directory: Path, hosts: Sequence[Host], *, tls: bool, batches: bool = False) -> None:
        subprocess.run([newest("erlc"), "-o", str(directory), str(SOURCE)], check=True)
        self._directory = directory
        self._options = _tls_options(directory, hosts) if tls else [*DELAY_SEND] * batches
        self.epmds = epmd.on_each(hosts, newest("epmd"))
        self._started: list[Child] = [*self.epmds]

    def start(self, name: str, peer: str, host: Host = HERE) -> Child:
        command = _command(host, name, peer, self._directory, self._options)
        child = Child(name, command, env={"ERL_EPMD_PORT": str(self.epmds[0].port)})
        self._started.append(child)
        return child

    def close(self) -> None:
        for child in reversed(self._started):
            child.stop()


def systems() -> list[Otp]:
    return [Otp("otp_tcp", tls=False), Otp("otp_tls", tls=True)]


def _command(host: Host, name: str, peer: str, beams: Path, options: list[str]) -> list[str]:
    """Stock settings, but nothing connects by itself: it would re-open what `setup` just closed."""
    return [
        *host.inside, newest("erl"), "-noshell", "-name", name, "-setcookie", COOKIE,
        "-start_epmd", "false", "-connect_all", "false",
        "-kernel", "inet_dist_use_interface", "{" + host.address.replace(".", ",") + "}",
        "-kernel", "prevent_overlapping_partitions", "false",
        "-kernel", "dist_auto_connect", "never",
        *options, "-pa", str(beams), "-s", "bench_peer", "main", "-extra", peer,
    ]  # fmt: skip


def _tls_options(directory: Path, hosts: Sequence[Host]) -> list[str]:
    authority, certificate, key = (directory / name for name in ("ca.crt", "node.crt", "node.key"))
    write_certificates(authority, certificate, key, {host.address for host in hosts})
    files = f'{{certfile, "{certificate}"}}, {{keyfile, "{key}"}}, {{cacertfile, "{authority}"}}'
    files += ", {verify, verify_peer}"
    conf = directory / "ssl.conf"
    conf.write_text(f"[{{server, [{files}, {{fail_if_no_peer_cert, true}}]}}, {{client, [{files}]}}].\n")
    return ["-proto_dist", "inet_tls", "-ssl_dist_optfile", str(conf)]


def newest(program: str) -> str:
    """A program of the newer Erlang: that of conda-forge, or that of the PATH."""
    conda = CONDA / "erlang" / "bin"
    if not (conda / "erl").exists() or (shutil.which("erl") and _version("erl") > _version(str(conda / "erl"))):
        return program
    return str(conda / program)


def _version(erl: str) -> tuple[int, list[int]]:
    """Of OTP, and of its runtime system."""
    said = _ask_erl(erl, "[erlang:system_info(otp_release), erlang:system_info(version)]")
    release, *erts = map(int, re.findall(r"\d+", said))
    return release, erts


@cache
def _ask_erl(erl: str, expression: str) -> str:
    done = subprocess.run(
        [erl, "-noshell", "-eval", f'io:format("~0p", [{expression}]), halt().'],
        capture_output=True,
        text=True,
        timeout=30,
    )
    return done.stdout.strip()
