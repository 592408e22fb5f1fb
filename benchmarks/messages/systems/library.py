"""Two nodes of the Erlang library barrel_p2p, which run the program of the stock nodes."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.messages.plan import PAIR_WORKS, Sizes
from benchmarks.messages.systems.otp import SOURCE, Otp, newest
from benchmarks.messages.systems.pair import Pair
from benchmarks.support import erlang_library
from benchmarks.support.hosts import Network

SHARE: Final = 0.1  # of each work
START: Final = ("-eval", "{ok, _} = application:ensure_all_started(barrel_p2p)", "-s", "bench_peer", "main")


@dataclass(frozen=True, slots=True)
class Library:
    name: str
    network: Network
    works = PAIR_WORKS
    alone = False

    def missing(self) -> str | None:
        return Otp(self.name, tls=False).missing() if self.name in erlang_library.builds() else erlang_library.MISSING

    def versions(self) -> dict[str, str]:
        return erlang_library.version(self.name)

    def start(self, directory: Path) -> Pair:
        subprocess.run([newest("erlc"), "-o", str(directory), str(SOURCE)], check=True)
        build, hosts = erlang_library.builds()[self.name], self.network.hosts[:2]
        names = [f"{self.name}_{side}@{host.address}" for side, host in zip("ab", hosts, strict=True)]
        with ExitStack() as stack:
            nodes = []
            for name, peer, host in zip(names, reversed(names), hosts, strict=True):
                nodes.append(build.start(newest("erl"), name, host, directory, [*START, "-extra", peer]))
                stack.callback(nodes[-1].stop)
                nodes[-1].wait_ready()
            stack.pop_all()
        return Pair(nodes[0], nodes[1], smaller=_smaller)


def systems(network: Network) -> list[Library]:
    return [Library(name, network) for name in erlang_library.TITLES]


def _smaller(sizes: Sizes) -> Sizes:
    return replace(sizes.part(SHARE, SHARE), medium_messages=max(50, int(sizes.medium_messages * SHARE)))
