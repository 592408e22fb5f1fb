"""Write ``THIRD-PARTY-NOTICES``, which the licenses of the linked crates require in each wheel.

``make notices`` calls this with the path of cargo-bundle-licenses. That tool finds the license files of all crates in
``Cargo.lock``. This script keeps the crates of our platforms, and prints each distinct text once.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[1]
TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-apple-darwin", "x86_64-pc-windows-gnu", "x86_64-pc-windows-msvc")
HEAD = """\
The extension of barrel_p2p is built from the Rust crates below. Each group of crates is followed by its license.
It also contains SQLite, which is in the public domain. `make notices` generates this file from rust/Cargo.lock.
"""


def main(tool: Path) -> None:
    sections = [HEAD]
    for text, users in crates_by_license(tool).items():
        names = "".join(f"Crate: {crate}\n" for crate in sorted(users))
        sections.append(f"{'-' * 80}\n{names}\n{text}\n")
    (ROOT / "THIRD-PARTY-NOTICES").write_text("\n".join(sections))


def crates_by_license(tool: Path) -> dict[str, set[str]]:
    linked = crates()
    bundle = json.loads(output(tool, "--format", "json", "--prefer", "MIT"))
    users: dict[str, set[str]] = defaultdict(set)
    for library in bundle["third_party_libraries"]:
        crate = f"{library['package_name']} {library['package_version']}"
        if crate not in linked:
            continue
        texts = [each["text"].strip() for each in library["licenses"] if each["text"] != "NOT FOUND"]
        for text in texts or [notice_from_manifest(library["package_name"])]:
            users[text].add(crate)
    return users


def notice_from_manifest(name: str) -> str:
    """For a crate that is published without its license file."""
    packages = json.loads(output("cargo", "metadata", "--locked", "--format-version=1"))["packages"]
    package = next(each for each in packages if each["name"] == name)
    if package["license"] != "MIT" or not package["authors"]:
        sys.exit(f"{name} comes without a license file: choose another version, or ask its authors for one")
    owner = f"Copyright (c) {', '.join(package['authors'])} ({package['repository']})"
    return f"{owner}\n\nThis crate is under the MIT license, whose permission notice is in this file."


def crates() -> set[str]:
    """The name and version of each crate that is linked on some platform."""
    targets = [f"--target={target}" for target in TARGETS]
    tree = output("cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none", *targets)
    found = re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE)
    return {f"{name} {version}" for name, version in found if name != "barrel_p2p_native"}


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, cwd=ROOT / "rust", text=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
