"""Build wheels for PyPI into ``dist/``, and run the first example with each wheel that this machine can run.

``make wheel`` calls this, on Linux. ``MACHINES`` has names of ``TARGETS``, ``source`` for a source archive, or ``all``.
Zig links against glibc 2.17, so a wheel runs on every Linux with glibc since 2014. Zig also links for musl and macOS,
and MinGW for Windows. A wheel for aarch64 is tried under QEMU on other machines, and the wheel for Windows under Wine.
One wheel serves every Python with the GIL. Free-threaded Python has no stable ABI, so 3.14t gets a wheel of its own.
PyPI can't resolve links within the repository. They get the address of ``REPOSITORY``, or of the git remote ``origin``.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
DIST = ROOT / "dist"
MAX_MB = 6  # A wheel has some 5 MB. A build with debug symbols has more.
ARM_GLIBC = Path("/usr/aarch64-linux-gnu")  # of Debian's package libc6-arm64-cross
LINK = re.compile(r"\]\((?!https?:|#)")
IMAGE = re.compile(r'(!\[[^]]*\]\(|src=")(?!https?:)')
#: The legacy mangling, and v0, which is the default since Rust 1.97. Each has a hash of the build's options.
QUINN_SYMBOL = re.compile(r"_ZN11quinn_proto\w+E\b|_R\w*11quinn_proto\w+")


class Target(NamedTuple):
    triple: str
    options: list[str]  # of maturin
    tag: str  # the end of the wheel's name
    extension: str = "_native.abi3.so"
    abi: str = "cp311-abi3"


FREE_THREADED = "x86_64t"
MANYLINUX = ["--zig", "--compatibility", "manylinux2014"]
TARGETS = {
    "x86_64": Target("x86_64-unknown-linux-gnu", MANYLINUX, "x86_64"),
    FREE_THREADED: Target(
        "x86_64-unknown-linux-gnu", MANYLINUX, "x86_64", "_native.cpython-314t-x86_64-linux-gnu.so", "cp314-cp314t"
    ),
    "aarch64": Target("aarch64-unknown-linux-gnu", MANYLINUX, "aarch64"),
    "musl": Target("x86_64-unknown-linux-musl", ["--zig", "--compatibility", "musllinux_1_2"], "musllinux_1_2_x86_64"),
    "macos": Target("aarch64-apple-darwin", ["--zig"], "macosx_11_0_arm64"),
    "windows": Target("x86_64-pc-windows-gnu", [], "win_amd64", "_native.pyd"),
}


def main() -> None:
    machines = chosen(os.environ.get("MACHINES", "x86_64 x86_64t aarch64"))
    home = os.environ.get("REPOSITORY") or remote()
    if not home:
        print("no address for the links to the documentation: set REPOSITORY=https://... before you publish the wheels")
    if "windows" in machines and not shutil.which("x86_64-w64-mingw32-gcc"):
        sys.exit("The wheel for Windows needs MinGW. On Debian: apt-get install gcc-mingw-w64-x86-64-win32")
    DIST.mkdir(exist_ok=True)
    for old in [*DIST.glob("*.whl"), *DIST.glob("*.tar.gz")]:  # an image or an upload takes all that it finds there
        old.unlink()
    for machine in machines:
        made = make_source_archive(home) if machine == "source" else make_wheel(machine, home)
        print(f"dist/{made.name}")


def chosen(names: str) -> list[str]:
    known = [*TARGETS, "source"]
    machines = known if names == "all" else names.split()
    if not machines or not set(machines) <= set(known):
        sys.exit(f"MACHINES is {names!r}. Set it to `all`, or to some of these names: {' '.join(known)}")
    return machines


def make_source_archive(home: str) -> Path:
    with tempfile.TemporaryDirectory() as directory:
        run("maturin", "sdist", "--out", directory)
        (archive,) = Path(directory).iterdir()
        if home:
            complete_source(archive, home)
        with tarfile.open(archive) as content:
            check_binaries(content.getnames(), expected=[])
        return Path(shutil.copy(archive, DIST))


def make_wheel(machine: str, home: str) -> Path:
    python = native_python(machine)
    with tempfile.TemporaryDirectory() as directory:
        built = build(machine, python, Path(directory))
        if home:
            complete(built, home)
        check_wheel(built, TARGETS[machine])
        wheel = Path(shutil.copy(built, DIST))
    if python is not None:
        try_out(wheel, python)
    elif machine == "aarch64":
        try_under_qemu(wheel)
    elif machine == "windows":
        try_under_wine(wheel)
    else:
        print(f"{wheel.name} is not tested: this machine can't run it")
    return wheel


def native_python(machine: str) -> str | None:
    """An interpreter of this machine that can run the wheel, and has its dependencies."""
    if machine == platform.machine():
        return sys.executable
    if machine != FREE_THREADED or platform.machine() != "x86_64" or not shutil.which("micromamba"):
        return None
    run(".ci/newest", "install")
    return subprocess.check_output([ROOT / ".ci" / "newest", "path"], text=True).strip()


def check_wheel(wheel: Path, target: Target) -> None:
    assert wheel.match(f"*-{target.abi}-*{target.tag}.whl"), f"{wheel.name} has the wrong tags"
    assert wheel.stat().st_size < MAX_MB << 20, f"{wheel.name} has {wheel.stat().st_size >> 20} MB"
    with zipfile.ZipFile(wheel) as content:
        check_binaries(content.namelist(), expected=[f"barrel_p2p/{target.extension}"])


def check_binaries(names: list[str], *, expected: list[str]) -> None:
    """The builds for development lie among the sources, and must not be published with them."""
    binaries = [name for name in names if {".so", ".pyd", ".dll", ".dylib"} & set(Path(name).suffixes)]
    assert binaries == expected, f"the package has the binaries {binaries}, and should have {expected}"


def build(machine: str, python: str | None, directory: Path) -> Path:
    target = TARGETS[machine]
    run("rustup", "target", "add", target.triple)
    if python is None:
        print(f"the wheel for {machine} gets no profile-guided optimization, because this machine can't run it")
        interpreter = "python3.14t" if machine == FREE_THREADED else sys.executable  # Maturin knows it by its name.
        return compile_wheel(target, interpreter, directory / "wheel")
    # ``maturin --pgo`` has the same phases, but Zig can't link the build that counts its branches.
    run("rustup", "component", "add", "llvm-tools")
    flags = f"-Cprofile-generate={directory}/counts -Clinker=cc"
    counting = compile_wheel(target, python, directory / "counting", flags)
    shutil.unpack_archive(counting, directory / "site", "zip")
    run(f"PYTHONPATH={directory}/site", python, ".ci/train.py")
    profdata = output("rustc", "--print", "target-libdir") + "/../bin/llvm-profdata"
    run(profdata, "merge", "-o", f"{directory}/profile", f"{directory}/counts")
    wheel = compile_wheel(target, python, directory / "wheel", f"-Cprofile-use={directory}/profile")
    # The compiler silently ignores a profile whose symbols differ from its own.
    trained = QUINN_SYMBOL.findall(output(profdata, "show", "--all-functions", f"{directory}/profile"))
    built = max(ROOT.glob(f"rust/target/{target.triple}/release/deps/libquinn_proto-*.rlib"), key=os.path.getmtime)
    symbols = built.read_bytes()
    assert any(name.encode() in symbols for name in trained), "the profile doesn't fit"
    return wheel


def compile_wheel(target: Target, python: str, directory: Path, flags: str = "") -> Path:
    how = ["--release", "--locked", "--strip", *target.options, "--target", target.triple]
    if "-Clinker" in flags:  # it links against the glibc of this machine, and is never published
        how += ["--auditwheel", "skip"]
    run(f"RUSTFLAGS={flags}", "maturin", "build", *how, "--interpreter", python, "--out", str(directory))
    (wheel,) = directory.glob("*.whl")
    return wheel


def complete(wheel: Path, home: str) -> None:
    """Add the address of the project, and make the links of the README absolute."""
    with tempfile.TemporaryDirectory() as directory:
        run("wheel", "unpack", "--dest", directory, str(wheel))
        (content,) = Path(directory).iterdir()
        (metadata,) = content.glob("*.dist-info/METADATA")
        metadata.write_text(published(metadata.read_text(), home))
        run("wheel", "pack", "--dest-dir", str(wheel.parent), str(content))


def complete_source(archive: Path, home: str) -> None:
    """Do the same for a source archive, which has the README twice, and no documentation to link to."""
    with tempfile.TemporaryDirectory() as directory:
        run("tar", "--extract", "--file", str(archive), "--directory", directory)
        (content,) = Path(directory).iterdir()
        metadata = content / "PKG-INFO"
        metadata.write_text(published(metadata.read_text(), home))
        readme = content / "README.md"
        readme.write_text(with_absolute_links(readme.read_text(), home))
        run("tar", "--create", "--gzip", "--file", str(archive), "--directory", directory, content.name)


def published(metadata: str, home: str) -> str:
    """The metadata of the package, with absolute links."""
    head, _, readme = metadata.partition("\n\n")
    pages = {"Repository": "", "Documentation": "/blob/HEAD/docs/index.md", "Changelog": "/blob/HEAD/CHANGELOG.md"}
    urls = "".join(f"\nProject-URL: {name}, {home}{path}" for name, path in pages.items())
    return f"{head}{urls}\n\n{with_absolute_links(readme, home)}"


def with_absolute_links(readme: str, home: str) -> str:
    readme = IMAGE.sub(rf"\g<0>{home}/raw/HEAD/", readme)
    return LINK.sub(rf"\g<0>{home}/blob/HEAD/", readme)


def try_out(wheel: Path, interpreter: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        run(interpreter, "-m", "venv", directory)
        python = f"{directory}/bin/python"
        install(python, wheel)
        # Python warns if an import turns the GIL on.
        run_example([python, "-W", "error::RuntimeWarning"], directory)


def try_under_qemu(wheel: Path) -> None:
    if not (shutil.which("qemu-aarch64") and shutil.which("micromamba") and (ARM_GLIBC / "lib/libc.so.6").exists()):
        print(f"{wheel.name} is not tested: that needs micromamba, and Debian's qemu-user and libc6-arm64-cross")
        return
    with tempfile.TemporaryDirectory() as directory:
        prefix = f"{directory}/python"
        source = ["--platform", "linux-aarch64", "--override-channels", "--channel", "conda-forge"]
        run("micromamba", "create", "--yes", "--quiet", "--prefix", prefix, *source, "python=3.11")
        tags = ["--platform", "manylinux2014_aarch64", "--python-version", "3.11"]
        install(sys.executable, wheel, *tags, "--target", f"{prefix}/lib/python3.11/site-packages")
        run_example(["qemu-aarch64", "-L", str(ARM_GLIBC), f"{prefix}/bin/python"], directory)


def try_under_wine(wheel: Path) -> None:
    if not (shutil.which("wine") and shutil.which("micromamba") and os.geteuid() == 0):
        print(f"{wheel.name} is not tested: that needs Wine, micromamba and root")
        return
    wine = str(ROOT / ".ci" / "wine")
    run(wine, "install")
    with tempfile.TemporaryDirectory() as directory:
        # A copy without packages, because ``venv`` needs a function that Wine 8 lacks.
        left_out = shutil.ignore_patterns("site-packages", "*.pdb")
        shutil.copytree(ROOT / ".cache/wine/python", directory, ignore=left_out, dirs_exist_ok=True)
        run(wine, "pip", "--target", f"{directory}/Lib/site-packages", str(wheel))
        run_example([wine, "exe", f"{directory}/python.exe"], directory)


def install(python: str, wheel: Path, *options: str) -> None:
    """Install the wheel as on a machine without a compiler."""
    run(
        python,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--only-binary=:all:",
        *options,
        str(wheel),
    )


def run_example(python: list[str], directory: str) -> None:
    """Run the first example of the README, and check its output."""
    example = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    assert example is not None
    printed = subprocess.check_output([*python, "-I", "-c", example[1]], cwd=directory, text=True)
    assert printed.splitlines() == re.findall(r"# prints: (.*)", example[1]), printed
    print(f"the first example runs with {Path(python[0]).name}")


def remote() -> str:
    done = subprocess.run(["git", "remote", "get-url", "origin"], cwd=ROOT, capture_output=True, text=True)
    return re.sub(r"^git@([^:]+):", r"https://\1/", done.stdout.strip()).removesuffix(".git")


def output(*command: str) -> str:
    return subprocess.check_output(command, text=True).strip()


def run(*command: str) -> None:
    """Run a tool of this virtual environment. Words like ``NAME=value`` may come first."""
    # Maturin finds Zig through the first ``python3``.
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(["env", *command], cwd=ROOT, env=os.environ | {"PATH": path}, check=True)


if __name__ == "__main__":
    main()
