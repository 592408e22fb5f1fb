"""The package has one direction: a folder imports only from the folders below it, and no file imports in a circle."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from barrel_p2p import process
from barrel_p2p.support import platform
from harness.paths import ROOT

PACKAGE = ROOT / "src" / "barrel_p2p"

#: From the top to the bottom. Folders of one line don't know each other.
LAYERS = [
    {"cli"},
    {"web", "contrib"},
    {"testing", "tracing"},
    {"__init__"},
    {"observe", "sync"},
    {"node"},
    {"entities"},
    {"storage"},
    {"cluster"},
    {"pubsub"},
    {"groups", "pools"},
    {"global_names"},
    {"registry", "maps"},  # The core begins here.
    {"copies"},
    {"membership"},
    {"replication"},
    {"streams"},
    {"overlay"},
    {"distribution"},
    {"auth"},
    {"servers"},
    {"process"},
    {"net"},
    {"metrics"},
    {"options"},
    {"term", "disk"},
    {"errors"},
    {"support"},
]
LAYER = {subpackage: layer for layer, subpackages in enumerate(LAYERS) for subpackage in subpackages}
#: A migration belongs to the folder whose old data it reads.
MIGRATIONS = {"entity_reminders": "entities", "postgres_place": "storage", "former_members": "membership"}
PURE_TYPES = {"servers"}  # may import in a circle where only a type checker looks. So may the kernel of ``process``.
#: ``Entity.node`` gives users the whole node, so its annotation has to look up.
UPWARD_TYPES = {PACKAGE / "entities" / "entity.py"}
#: The option ``observable`` lets a node start a tool, which it imports only then.
STARTED_TOOL = (PACKAGE / "node" / "node.py", "barrel_p2p.observe.observer")


def imports(path: Path, *, types: bool) -> Iterator[str]:
    """The modules that a file imports, with those for type checkers only if ``types`` is set."""
    for node, is_for_types in import_statements(path):
        if is_for_types and (not types or path in UPWARD_TYPES):
            continue
        if (path, getattr(node, "module", None)) == STARTED_TOOL:
            continue
        if isinstance(node, ast.ImportFrom) and node.module and node.module.partition(".")[0] == "barrel_p2p":
            for name in node.names:
                whole = f"{node.module}.{name.name}"
                if name.name != "_native":
                    yield whole if file_of(whole) is not None else node.module
        elif isinstance(node, ast.Import):
            yield from (name.name for name in node.names if name.name.startswith("barrel_p2p."))


@cache
def import_statements(path: Path) -> list[tuple[ast.AST, bool]]:
    """Each statement, and whether only type checkers see it."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    blocks = [node.body for node in nodes if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.dump(node.test)]
    for_types = {inner for block in blocks for statement in block for inner in ast.walk(statement)}
    return [(node, node in for_types) for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]


@cache
def file_of(module: str) -> Path | None:
    path = PACKAGE.parent.joinpath(*module.split("."))
    return next((file for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()), None)


def subpackage_of(path: Path, package: Path = PACKAGE) -> str:
    folder = path.relative_to(package).parts[0].removesuffix(".py")
    if folder == "migrations":
        return "support" if path.stem == "__init__" else MIGRATIONS[path.stem]
    return folder


@pytest.mark.slow
def test_imports_point_down() -> None:
    upward = []
    for path in sorted(PACKAGE.rglob("*.py")):
        for module in imports(path, types=True):
            file = file_of(module)
            if file is None:
                continue  # the native module
            here, there = subpackage_of(path), subpackage_of(file)
            if here != there and LAYER[here] >= LAYER[there]:
                upward.append(f"{path.relative_to(PACKAGE)} imports {module}")
    assert not upward, "\n".join(upward)


#: The same for the subpackages of ``entities/``.
ENTITY_LAYERS = [
    {"__init__", "api"},
    {"admin"},
    {"service", "entity"},
    {"hosting"},
    {"reminders"},
    {"routing", "hosts"},
    {"atomic"},
    {"record"},
    {"options"},
    {"wire", "overload"},
    {"keys", "request"},
]


@pytest.mark.slow
def test_imports_point_down_among_the_subpackages_of_entities() -> None:
    package = PACKAGE / "entities"
    layer = {subpackage: at for at, subpackages in enumerate(ENTITY_LAYERS) for subpackage in subpackages}
    upward = []
    for path in sorted(package.rglob("*.py")):
        here = subpackage_of(path, package)
        assert here in layer, f"give {path.name} a layer"
        for file in map(file_of, imports(path, types=True)):
            if (
                file
                and package in file.parents
                and here != (there := subpackage_of(file, package))
                and layer[here] >= layer[there]
            ):
                upward.append(f"{path.relative_to(package)} imports {file.relative_to(package)}")
    assert not upward, "\n".join(upward)


@pytest.mark.slow
def test_no_file_imports_in_a_circle() -> None:
    _, listed = (process.__doc__ or "").split("::")
    kernel = {PACKAGE / "process" / f"{name}.py" for name in listed.split()}
    for types in (False, True):
        graph = {
            path: {file for module in imports(path, types=types) if (file := file_of(module)) not in (None, path)}
            for path in PACKAGE.rglob("*.py")
            if not (types and subpackage_of(path) in PURE_TYPES)
        }
        if types:  # The kernel counts as one file, so a module that it imports must not import any part of it.
            for path in kernel:
                graph[path] -= kernel
            graph |= dict.fromkeys(kernel, set().union(*(graph[path] for path in kernel)))
        while free := [path for path, below in graph.items() if not below & graph.keys()]:
            for path in free:
                del graph[path]
        assert not graph, sorted(str(path.relative_to(PACKAGE)) for path in graph)


SERVICES = "cluster copies entities global_names groups maps membership overlay pubsub registry replication streams"
SERVICES += " pools storage/embedded"
#: What would give a service time, randomness or threads that the simulator doesn't control.
OUTSIDE_THE_CONTEXT = re.compile(
    r"""import\ (time|random|secrets|threading|uuid)\b | from\ (time|secrets|threading|uuid|concurrent\S*)\ import
    | from\ random\ import\ (?!Random$) | \b(System)?Random\(\) | os\.urandom | datetime\.(now|utcnow|today)\(
    | loop(\(\))?\.(time|call_at|call_later|call_soon\w*|run_in_executor)\b
    | asyncio\.(sleep\((?!0\)) | timeout | wait_for | to_thread | wait\(.*timeout=)""",
    re.VERBOSE,
)


@cache
def statements(path: Path) -> list[str]:
    """The lines of a file without comments and docstrings."""
    return [line.strip() for line in re.sub(r'(?s)""".*?"""', "", ast.unparse(ast.parse(path.read_text()))).split("\n")]


@pytest.mark.slow
def test_services_get_time_and_randomness_from_their_context() -> None:
    files = [path for folder in SERVICES.split() for path in (PACKAGE / folder).rglob("*.py")]
    files.remove(PACKAGE / "streams" / "stream.py")  # sends files of the user, which a thread reads
    found = [f"{path.name}: {line}" for path in files for line in statements(path) if OUTSIDE_THE_CONTEXT.search(line)]
    assert not found, "\n".join(found)
    # The pattern finds what it is meant to find.
    assert sum(map(bool, map(OUTSIDE_THE_CONTEXT.search, statements(PACKAGE / "distribution" / "kernel.py")))) >= 5


def found_in_the_library(pattern: str, *, but: str) -> list[str]:
    """The statements that match, outside of one file and of the programs that have their event loop for themselves."""
    files = [path for path in PACKAGE.rglob("*.py") if path.relative_to(PACKAGE).parts[0] not in ("cli", "testing")]
    files = [path for path in files if path != PACKAGE / but and re.search(pattern, path.read_text())]
    return [f"{path.name}: {line}" for path in files for line in statements(path) if re.search(pattern, line)]


@pytest.mark.slow
def test_no_task_comes_from_the_factory_of_the_program() -> None:
    found = found_in_the_library(r"\b(create_task|ensure_future)\(", but="support/tasks.py")
    assert not found, f"it may be an eager one; use start_task of support/tasks.py: {found}"


@pytest.mark.slow
def test_no_wait_can_swallow_a_cancellation() -> None:
    found = found_in_the_library(r"\basyncio\.wait_for\(", but="")
    assert not found, f"Python 3.11 returns a result that comes with the cancellation; use asyncio.timeout: {found}"


@pytest.mark.slow
def test_only_one_file_reads_the_annotations_of_the_program() -> None:
    pattern = r"\b(signature|from_callable|getfullargspec|get_annotations|get_type_hints)\(|\.__annotations__\b"
    of_our_own_code = ("settings.py:", "machine.py:")
    found = found_in_the_library(pattern, but="term/hints.py")
    found = [line for line in found if not line.startswith(of_our_own_code)]
    assert not found, f"Python 3.14 evaluates them, which may raise; ask term/hints.py: {found}"


PLATFORM = PACKAGE / "support" / "platform"
#: What one of the operating systems lacks, or what means something else there.
KNOWS_THE_SYSTEM = re.compile(
    r"""^(import|from)\ (ctypes|fcntl|grp|msvcrt|platform|pty|pwd|readline|resource|select|termios|tty|_?(py)?win\w+)\b
    | \bsys\.platform | \bLINUX\b | platform\.(unix|windows) | '/(proc|dev|sys)/
    | \bos\.(name|open|O_\w+|f(data)?sync|p(read|write)|rename|replace|f?ch(mod|own)|gete?[ug]id|dup2|kill\w*|\w*fork
             |sched_\w+|eventfd|pipe2|posix_\w+|strerror|symlink)\b
    | \.(chmod|symlink_to|st_[ug]id|add_signal_handler)\b | (?<!watcher)\.(add|remove)_(reader|writer)\(
    | \bsignal\.(SIG(?!INT\b)|pthread_|siginterrupt|alarm|setitimer) | \bsocket\.AF_(?!INET)""",
    re.VERBOSE,
)


@pytest.mark.slow
def test_only_one_folder_knows_the_operating_system() -> None:
    lines = [(path, line) for path in PACKAGE.rglob("*.py") for line in statements(path)]
    found = [(path, line) for path, line in lines if KNOWS_THE_SYSTEM.search(line)]
    outside = [f"{path.name}: {line}" for path, line in found if PLATFORM not in path.parents]
    assert not outside, f"ask support/platform: {outside}"
    assert len(found) > 50, "the pattern finds what it is meant to find"


def test_windows_and_unix_have_the_same_functions() -> None:
    def functions(path: Path) -> dict[str, str]:
        body = ast.parse(path.read_text()).body
        defined = [node for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        return {node.name: ast.unparse(node.args) for node in defined if not node.name.startswith("_")}

    for name in platform.__all__:
        unix = functions(PLATFORM / "unix" / f"{name}.py")
        assert unix.items() <= functions(PLATFORM / "windows" / f"{name}.py").items()


def test_the_adapters_use_only_the_public_api() -> None:
    used = {module for path in (PACKAGE / "contrib").glob("*.py") for module in imports(path, types=True)}
    assert {module for module in used if ".contrib." not in module} == {"barrel_p2p", "barrel_p2p.sync"}
