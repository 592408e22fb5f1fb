"""Nodes of the Erlang library barrel_p2p. Each folder of ``ERL_LIBS`` may hold one build, with its dependencies."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.support.child import Child
from benchmarks.support.hosts import Host

TITLES: Final = {"library_release": "Erlang library 0.1.0", "library_head": "Erlang library, head"}
MISSING: Final = "no folder of ERL_LIBS has this version of the Erlang library"

#: The documented flags. The nodes find each other through a shared folder.
FLAGS: Final = """
    -noshell -setcookie secret -connect_all false -proto_dist barrel_p2p -epmd_module barrel_p2p_epmd -start_epmd false
    -barrel_p2p dist_cookie secret discovery_dir "../discovery" discovery_backends [barrel_p2p_discovery_file]
"""


@dataclass(frozen=True, slots=True)
class Build:
    folder: Path
    quic: str  # the version of erlang_quic

    def start(self, erl: str, name: str, host: Host, directory: Path, arguments: Sequence[str]) -> Child:
        """``directory`` has the compiled program. The library keeps its keys in the working directory."""
        (directory / name).mkdir()
        inside = [*host.inside, "env", "--chdir", str(directory / name)]
        command = [*inside, erl, "-name", name, *FLAGS.split(), "-pa", "..", *arguments]
        return Child(name, command, env={"ERL_LIBS": str(self.folder)})


def builds() -> dict[str, Build]:
    """The builds, by the keys of ``TITLES``. Both call themselves 0.1.0, but only the release uses erlang_quic 1."""
    found = {}
    for folder in map(Path, filter(None, os.environ.get("ERL_LIBS", "").split(os.pathsep))):
        if (folder / "barrel_p2p" / "ebin").is_dir():
            [quic] = re.findall(r'\{vsn,\s*"([^"]+)"', (folder / "quic" / "ebin" / "quic.app").read_text())
            found["library_release" if quic.startswith("1.") else "library_head"] = Build(folder.resolve(), quic)
    return found


def version(name: str) -> dict[str, str]:
    return {f"erlang_quic of {name}": builds()[name].quic}
