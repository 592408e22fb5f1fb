"""All that the last release offered to programs and operators still exists. Each list comes from the release itself.

If a test fails, restore what it names. Only the breaks of ``breaks.py`` are excused.
"""

from __future__ import annotations

import ast
import json
import os
import pkgutil
import re
import subprocess
import tempfile
import tomllib
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import pytest

from barrel_p2p import testing
from upgrade.breaks import ALLOWED
from upgrade.names import Comparison, Manual
from upgrade.releases import TODAY, Release


@pytest.fixture
def release(last_release: Release) -> Release:
    return last_release


#: One fact that the probe must find for each topic.
SAMPLES = {
    "options": "trust_mode='strict'",
    "settings": "BARREL_LISTEN_PORT=1000",
    "commands": "keys pin",
    "flags": "start --no-json-logs",
    "metrics": "barrel_p2p.channel.bytes by peer",
    "loggers": "barrel_p2p.connect",
    "entry points": "pytest11: barrel_p2p",
}


@cache
def facts(version: Release) -> dict[str, set[str]]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith("BARREL_")}
    with tempfile.TemporaryDirectory() as directory:
        command = [version.python, "-P", Path(__file__).with_name("probe.py")]
        done = subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return {topic: set(found) for topic, found in json.loads(done.stdout).items()}


def require_excused(lost: Iterable[str]) -> None:
    missed = sorted(set(lost) - ALLOWED)
    assert not missed, "users of the last release would miss:\n" + "\n".join(missed)


@cache
def comparison(release: Release) -> Comparison:
    return Comparison(release.tree, TODAY.tree)


def test_each_allowed_difference_exists(release: Release) -> None:
    lost = [facts(release)[topic] - facts(TODAY)[topic] for topic in facts(release)]
    assert ALLOWED - set(comparison(release).breaks).union(*lost) == set()


def test_names_and_parameters(release: Release) -> None:
    compared = comparison(release)
    require_excused(compared.breaks)
    # The comparison would also pass if it found nothing to compare.
    samples = "call Node() Node.registry.lookup PeerInfo.address ReplicatedMap.__getitem__ process.system.get_state"
    assert {f"barrel_p2p.{path}" for path in samples.split()} <= set(compared.paths)
    for path in compared.importable:  # the packages import lazily, from a table that griffe doesn't read
        pkgutil.resolve_name(path)


@pytest.mark.parametrize("topic", SAMPLES)
def test_nothing_is_lost(release: Release, topic: str) -> None:
    assert SAMPLES[topic] in facts(release)[topic], "the probe doesn't understand this release"
    require_excused(facts(release)[topic] - facts(TODAY)[topic])


def test_routes(release: Release) -> None:
    assert bool(facts(release)["routes"]) == (release.tree / "src" / "barrel_p2p" / "web").exists()
    require_excused(facts(release)["routes"] - facts(TODAY)["routes"])


def test_no_command_requires_more_flags(release: Release) -> None:
    new = facts(TODAY)["required"] - facts(release)["required"]
    assert not {flag for flag in new if flag.partition(":")[0] in facts(release)["commands"]}


def test_scenarios(release: Release) -> None:
    """The release's scenarios load."""
    files = list((release.tree / "src" / "barrel_p2p" / "testing" / "scenarios").glob("*.toml"))
    assert files
    for file in files:
        testing.load(file)


@cache
def variables(version: Release) -> set[str]:
    """The strings in the source that look like the name of an environment variable."""
    name = r"[A-Z]+(_[A-Z]+)+"
    sources = (file.read_text() for file in (version.tree / "src").rglob("*.py"))
    trees = [ast.parse(source) for source in sources if re.search(f"[\"']{name}[\"']", source)]
    texts = {node.value for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Constant)}
    return {text for text in texts if isinstance(text, str) and re.fullmatch(name, text)}


def test_variables_that_are_no_options(release: Release) -> None:
    documented = variables(release) & Manual(release.tree).words
    assert {"BARREL_CONFIG", "ERL_EPMD_PORT"} <= documented
    require_excused(documented - variables(TODAY))


def test_extras(release: Release) -> None:
    def extras(version: Release) -> set[str]:
        return set(tomllib.loads((version.tree / "pyproject.toml").read_text())["project"]["optional-dependencies"])

    require_excused(extras(release) - extras(TODAY))
