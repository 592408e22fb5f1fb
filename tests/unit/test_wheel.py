"""Parts of ``make wheel``, which builds the package and runs it in a new environment."""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib.metadata import distribution
from pathlib import Path

import pytest
import yaml

from barrel_p2p import _native
from harness import needs
from harness.paths import ROOT

pytestmark = pytest.mark.slow

HOME = "https://git.example/shop/barrel"
SCRIPT = runpy.run_path(str(ROOT / ".ci" / "wheel.py"))


def test_all_links_of_the_readme_work_outside_the_repository() -> None:
    page = SCRIPT["published"]("Name: barrel-p2p\n\n" + (ROOT / "README.md").read_text(), HOME)
    assert page.startswith(f"Name: barrel-p2p\nProject-URL: Repository, {HOME}\n")
    links = re.findall(r'\]\(([^)]*)\)|src="([^"]*)"', page)
    assert len(links) > 10
    for link, image in links:
        assert (link or image).startswith(("https://", "#"))
        path = re.sub(f"^{HOME}/(blob|raw)/HEAD/", "", link or image).partition("#")[0]
        assert path.startswith("https://") or (ROOT / path).exists()


@pytest.mark.parametrize("stray", ["_native.abi3.so", "bcryptprimitives.dll", "net/_native.pyd", "libgcc_s.so.1"])
def test_a_wheel_with_a_second_binary_is_refused(tmp_path: Path, stray: str) -> None:
    wheel = tmp_path / "barrel_p2p-1.0-cp311-abi3-win_amd64.whl"
    target = SCRIPT["TARGETS"]["windows"]
    with zipfile.ZipFile(wheel, "w") as content:
        content.writestr("barrel_p2p/_native.pyd", "")
    SCRIPT["check_wheel"](wheel, target)
    with zipfile.ZipFile(wheel, "a") as content:
        content.writestr(f"barrel_p2p/{stray}", "")
    with pytest.raises(AssertionError, match=stray):
        SCRIPT["check_wheel"](wheel, target)


def test_an_unknown_machine_is_refused_with_the_known_names() -> None:
    with pytest.raises(SystemExit, match="x86_64 x86_64t aarch64 musl macos windows source"):
        SCRIPT["chosen"]("x86_64 win32")


def test_the_training_of_an_optimized_build_runs() -> None:
    """No other check builds with it, because that takes minutes."""
    done = subprocess.run([sys.executable, ROOT / ".ci" / "train.py", "8"], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_extension_gathers_no_entropy_from_jitter() -> None:
    """That would block the event loop when the first node starts. Cargo must have found ``.cargo/config.toml``."""
    symbols = Path(_native.__file__).read_bytes()
    assert b"aws_lc" in symbols
    assert b"jent_" not in symbols


@pytest.mark.parametrize(
    "symbol",
    ["_ZN11quinn_proto10connection4poll17h0123456789abcdefE", "_RNvNtCs4fqI2P2rA04_11quinn_proto10connection4poll"],
    ids=["legacy", "v0"],
)
def test_the_symbols_of_a_profile_are_found_in_both_manglings(symbol: str) -> None:
    assert SCRIPT["QUINN_SYMBOL"].findall(f"Counters:\n  {symbol}:\n  _ZN4core3fmt5write17h0123E:\n") == [symbol]


@pytest.fixture
def cargo() -> None:
    """The user of ``make test-as-user`` gets the built extension, and no Rust."""
    if shutil.which("cargo") is None:
        needs.lacking("Cargo")


@pytest.mark.usefixtures("cargo")
def test_the_source_archive_has_what_a_build_needs_and_no_relative_link(tmp_path: Path, monkeypatch) -> None:
    make = SCRIPT["make_source_archive"]
    monkeypatch.setitem(make.__globals__, "DIST", tmp_path)
    with tarfile.open(make(HOME)) as archive:
        files = {name.partition("/")[2]: name for name in archive.getnames()}
        assert {".ci/train.py", ".cargo/config.toml", "THIRD-PARTY-NOTICES"} <= files.keys()
        for name in ("PKG-INFO", "README.md"):
            page = archive.extractfile(files[name]).read().decode()
            assert "](docs/" not in page
            assert f"]({HOME}/raw/HEAD/docs/images/views.svg)" in page


@pytest.mark.usefixtures("cargo")
def test_the_package_has_a_notice_for_each_crate() -> None:
    crates = runpy.run_path(str(ROOT / ".ci" / "notices.py"))["crates"]()
    notices = distribution("barrel-p2p").read_text("licenses/THIRD-PARTY-NOTICES")
    assert any(crate.startswith("aws-lc-sys ") for crate in crates)
    assert crates == set(re.findall(r"^Crate: (\S+ \S+)", notices, re.MULTILINE)), "run `make notices`"


def test_the_workflow_can_try_each_linux_wheel_for_its_own_processor() -> None:
    build = yaml.safe_load((ROOT / ".github/workflows/wheels.yml").read_text())["jobs"]["build"]
    runners = {
        name: row["runner"] for row in build["strategy"]["matrix"]["include"] for name in row["machines"].split()
    }
    assert [runners[name].endswith("-arm") for name in ("x86_64", "x86_64t", "aarch64")] == [False, False, True]
    [step] = [step for step in build["steps"] if "micromamba" in step.get("uses", "")]  # It brings Python 3.14t.
    assert step["if"] == f"contains(matrix.machines, '{SCRIPT['FREE_THREADED']}')"
