"""Types of ``argparse`` that the benchmarks share."""

from __future__ import annotations

import argparse
from pathlib import Path


def build_directory(word: str) -> Path:
    """A directory with another build. Python would pass over a wrong one, and import this checkout's build."""
    directory = Path(word).resolve()
    if not (directory / "barrel_p2p").is_dir():
        raise argparse.ArgumentTypeError(f"{word} has no package barrel_p2p: use the --target of pip install")
    return directory
