"""Compares the Python names of two versions by the paths that a program takes to them.

``barrel_p2p.Node.registry.lookup`` is such a path. The module that defines a class and the name of a service's class
don't matter. griffe reads the sources, and knows which changes of a signature break a caller.

Public are the names that a public module exports, and the names that the release's manual shows in code.
"""

from __future__ import annotations

import ast
import re
from collections import deque
from functools import cache
from pathlib import Path

import griffe
from griffe import Alias, BreakageKind, Class, Function, Module, Object, Parameter, ParameterKind

PACKAGE = "barrel_p2p"
INTERNAL = re.compile(r"internal to the\s+library", re.IGNORECASE)
#: Special methods that don't belong to what a program does with an instance.
PLUMBING = {"init", "new", "post_init", "init_subclass", "getattr", "repr", "reduce", "del"}
COMPUTED = "computed"  # stands for a default that is no literal
AWAITABLE = re.compile(r"([\w.]+\.)?(Awaitable|Coroutine|Future|Task)\b")
CODE = re.compile(r"```.*?```|`[^`\n]+`", re.DOTALL)
IMPORT = re.compile(r"from (barrel_p2p[\w.]*) import (\([^)]*\)|[\w, ]+)")


def pages(tree: Path) -> list[Path]:
    """The pages that a version has for its users."""
    found = [tree / "README.md", *tree.glob("docs/**/*.md"), *tree.glob("examples/**/*.md")]
    return sorted(page for page in found if "internals" not in page.relative_to(tree).parts)


class Manual:
    """The code in the pages and examples of a release."""

    def __init__(self, tree: Path) -> None:
        texts = [page.read_text() for page in pages(tree)]
        #: What the API reference shows, with the options of each entry.
        self.reference = dict(re.findall(r"^::: ([\w.]+)\n(    options.*)?", "\n".join(texts), re.MULTILINE))
        # The tables of metrics and loggers have names that look like modules.
        self._pages = [re.sub(r"^\| `barrel_p2p\..*", "", text, flags=re.MULTILINE) for text in texts]
        programs = [program.read_text() for program in sorted(tree.glob("examples/**/*.py"))]
        code = "\n".join([*(piece for page in self._pages for piece in CODE.findall(page)), *programs])
        self.words = set(re.findall(r"\w+", code))
        self.calls = set(re.findall(r"(\w+)\(", code))
        self.attributes = set(re.findall(r"\.(\w+)", code))
        #: ``("overlay", "lives")`` for ``node.overlay.lives``, but not for ``node.statistics().overlay.refused``.
        self.parts = set(re.findall(r"\bnode\.(\w+)\.(\w+)", code))
        self.imports = {
            f"{module}.{name}"
            for module, names in IMPORT.findall(code)
            for name in re.findall(r"(\w+)(?: as \w+)?", names)
        }
        self.dotted = set(re.findall(r"\bbarrel_p2p(?:\.\w+)+", IMPORT.sub("", code)))

    def names(self, owner: str, member: str) -> bool:
        """Whether a page has ``member`` as a member of ``owner``. A word such as ``stop`` alone doesn't tell that."""
        qualified = re.compile(rf"\b{owner}\.{member}\b|(?<![\w.]){member}\(|^\| `{member}`", re.MULTILINE)
        for page in self._pages:
            if member in page and re.search(rf"[.`]{owner}[.`]", page):
                beside = [part for part in re.split(r"\n[\n|]", page) if re.search(rf"[.`]{owner}[.`]", part)]
                if qualified.search(page) or any(f"`{member}`" in part for part in beside):
                    return True
        return False


@cache
def load(tree: Path) -> Module:
    loader = griffe.GriffeLoader(search_paths=[tree / "src"], allow_inspection=False)
    return loader.load(PACKAGE)


def find(package: Module, path: str) -> Object | None:
    """The object that a program gets when it imports ``path``."""
    found: Object | None = package
    for name in path.split(".")[1:]:
        found = None if found is None else _member(found, name)
    return found


def importable(package: Module, manual: Manual) -> list[str]:
    """The public names of a release that a program can import."""
    paths = set(manual.imports)
    packages = {module for path in paths if find(package, module := path.rpartition(".")[0]).is_init_module}
    for path in manual.dotted | packages:
        found = find(package, path)
        if isinstance(found, Module):
            paths.update(f"{path}.{name}" for name in _exported(found, manual))
        elif found is not None and isinstance(find(package, path.rpartition(".")[0]), Module):
            paths.add(path)
    return sorted(paths)


def _exported(module: Module, manual: Manual) -> list[str]:
    """A package exports what it lists. Of another module, the names in the manual are public."""
    stub = module.filepath.with_suffix(".pyi")
    if module.is_init_module and stub.exists():  # its `__all__` is computed
        return re.findall(r"\b(\w+) as \1\b", stub.read_text())
    if module.is_init_module:
        return [name for name in module.members if name in (module.exports or ())]
    own = [name for name, found in module.members.items() if not found.is_alias or "._native." in found.target_path]
    return [name for name in own if not name.startswith("_") and manual.names(module.name, name)]


class Comparison:
    """Follows each public path of the release ``old`` in ``new``.

    Attributes:
        importable: The public names that a program can import.
        paths: All paths that were compared.
        breaks: One line for each difference that can break a program.
    """

    def __init__(self, old: Path, new: Path) -> None:
        self.paths: list[str] = []
        self.breaks: list[str] = []
        self._manual = Manual(old)
        self._old, self._new = load(old), load(new)
        roots = self.importable = importable(self._old, self._manual)
        self._exported = {find(self._old, path).path: path for path in roots}
        self._exported_today = {found.path: path for path in roots if (found := find(self._new, path)) is not None}
        self._shown = {find(self._old, path).path: options for path, options in self._manual.reference.items()}
        self._seen: set[tuple[str, ...]] = set()
        # Breadth first, so that a break is reported under its shortest path.
        self._queue = deque((path, find(self._old, path), find(self._new, path)) for path in roots)
        while self._queue:
            self._compare(*self._queue.popleft())

    def _compare(self, path: str, old: Object, new: Object | None) -> None:
        self.paths.append(path)
        if new is None:
            self.breaks.append(f"{path} is gone")
        elif isinstance(old, Module) and (hiding := _member(old, old.name)) is not None:
            self._compare(path, hiding, new)  # `from .run import run` hides the module
        elif old.kind is not new.kind:
            self.breaks.append(f"{path} has changed from {old.kind.value} to {new.kind.value}")
        elif isinstance(old, Module):
            for name in _exported(old, self._manual):
                self._queue.append((f"{path}.{name}", _member(old, name), _member(new, name)))
        elif isinstance(old, Class):
            self._compare_class(path, old, new)
        else:
            if isinstance(old, Function):
                self._compare_call(path, old, new)
                if _is_awaited(old) != _is_awaited(new):
                    self.breaks.append(f"{path} {'can no longer' if _is_awaited(old) else 'must now'} be awaited")
            for kind in _classes(old):
                self._compare_members(path + "()" * old.is_function, kind, _classes(new))

    def _compare_class(self, path: str, old: Class, new: Class) -> None:
        self._compare_members(path, old, [new])
        if self._is_constructed(old):
            self.paths.append(f"{path}()")
            self._compare_call(path, _constructor(old), _constructor(new))
        lost = _ancestors(old, self._exported) - _ancestors(new, self._exported_today)
        self.breaks += [f"{path} is no longer a subclass of {name}" for name in sorted(lost)]

    def _is_constructed(self, kind: Class) -> bool:
        """Whether programs make instances. They don't make what the library only hands out."""
        if "merge_init_into_class: false" in self._shown.get(kind.path, ""):
            return False
        is_error = any(name.endswith(("Error", "Exception")) for name in _ancestors(kind, {}))
        is_shown = kind.name in self._manual.calls or f"{kind.name}(" in _text(kind)
        return is_shown or is_error or kind.module.name == "_native"

    def _compare_members(self, path: str, old: Class, new: list[Class]) -> None:
        """``new`` has the classes that today's annotation names. A member may be in any of them."""
        key = (old.path, *(kind.path for kind in new))
        if key in self._seen:
            return
        self._seen.add(key)
        for name, member in old.all_members.items():
            found = _final(member)
            if found is not None and self._is_public(path, old, name, found):
                today = (member for kind in new if (member := _member(kind, name)) is not None)
                self._queue.append((f"{path}.{name}", found, next(today, None)))

    def _is_public(self, path: str, kind: Class, name: str, member: Object) -> bool:
        manual, owner = self._manual, path.rpartition(".")[2].removesuffix("()")
        if path == f"{PACKAGE}.Node" and any(name == part for part, _ in manual.parts):
            return True  # whatever its docstring says
        if path == f"{PACKAGE}.Node.{owner}" and (owner, name) in manual.parts:
            return True
        if _is_internal(member) or _is_internal(find(self._old, path)):
            return False
        if name.startswith("_"):
            return member.is_function and name.endswith("__") and name.strip("_") not in PLUMBING
        if member.labels & {"classmethod", "staticmethod"}:  # most are constructors for the library's own use
            return kind.path in self._exported and name in manual.calls
        if re.search(rf"^\s+{name}:|``{name}``", _text(kind), re.MULTILINE):
            return True
        if kind.path in self._shown and member.has_docstring:
            return member.parent is kind or "inherited_members" in self._shown[kind.path]
        if kind.path in self._exported:
            return _is_field(member) or name in (manual.words if member.is_function else manual.attributes)
        return name in manual.words if _is_field(member) else manual.names(owner, name)

    def _compare_call(self, path: str, old: Function, new: Function) -> None:
        before, after = _parameters(old), _parameters(new)
        for one, other in zip(before, after, strict=False):
            if one.kind is ParameterKind.positional_only:  # no caller knows its name
                other.name = one.name
        modules = Module("old"), Module("new")
        for module, parameters in zip(modules, (before, after), strict=True):
            module.set_member("function", Function("function", parameters=griffe.Parameters(*parameters)))
        for breakage in griffe.find_breaking_changes(*modules):
            one, other = breakage.old_value, breakage.new_value
            if breakage.kind is BreakageKind.PARAMETER_CHANGED_DEFAULT and COMPUTED in (one.default, other.default):
                continue
            self.breaks.append(f"{path}({(one or other).name}): {breakage.kind.value.lower()}")


def _member(owner: Object, name: str) -> Object | None:
    return _final(owner.all_members.get(name))


def _final(member: Object | Alias | None) -> Object | None:
    """The object behind an import, or behind an assignment such as ``send = _send``. None for other packages."""
    try:
        found = member.final_target if isinstance(member, Alias) else member
    except griffe.AliasResolutionError:
        return None
    if found is not None and found.is_attribute and isinstance(found.value, griffe.ExprName | griffe.ExprAttribute):
        target = _resolve(found, found.value.canonical_path, but=found.path)
        if target is not None and not target.is_attribute:
            return target
    return found


def _resolve(scope: Object, path: str, but: str = "") -> Object | None:
    return find(scope.package, path) if path.startswith(f"{PACKAGE}.") and path != but else None


def _classes(member: Object) -> list[Class]:
    """The library's classes in the type of an attribute or a result, such as ``Service`` in ``list[Service]``."""
    written = member.annotation
    if written is None and isinstance(getattr(member, "value", None), griffe.ExprCall):
        written = member.value.function  # such as `self.streams = Streams(...)`
    if not isinstance(written, griffe.Expr):
        return []
    names = [part for part in written.iterate(flat=True) if isinstance(part, griffe.ExprName)]
    found = [member.parent if name.name == "Self" else _resolve(member, name.canonical_path) for name in names]
    return [kind for kind in found if isinstance(kind, Class)]


def _ancestors(kind: Class, exported: dict[str, str]) -> set[str]:
    """The public and the built-in base classes, which ``except`` and ``isinstance`` can name."""
    public = {exported[base.path] for base in kind.mro() if base.path in exported}
    bases = {getattr(base, "canonical_path", base) for each in (kind, *kind.mro()) for base in each.bases}
    return public | {base for base in bases if "." not in base}


def _constructor(kind: Class) -> Function:
    for name in ("__init__", "__new__"):  # griffe adds the `__init__` of a dataclass
        if (function := _member(kind, name)) is not None:
            return function
    usual = ParameterKind.positional_or_keyword
    fields = [Parameter(one.name, kind=usual, default=one.value) for one in kind.members.values() if _is_field(one)]
    message = Parameter("message", kind=ParameterKind.positional_only)  # what a plain exception takes
    return Function("__init__", parameters=griffe.Parameters(*(fields or [message])))


def _parameters(function: Function) -> list[Parameter]:
    """The parameters that a caller passes."""
    given = list(function.parameters)
    if function.parent is not None and function.parent.is_class and "staticmethod" not in function.labels:
        given = given[1:]
    return [Parameter(one.name, kind=one.kind, default=_value(function, one.default)) for one in given]


def _value(scope: Object, written: str | griffe.Expr | None) -> str | None:
    """A default as a literal, so that a constant may change its name."""
    if isinstance(written, griffe.ExprName) and scope.parent is not None:
        constant = _resolve(scope, written.canonical_path)
        if constant is not None and constant.is_attribute and constant.value is not None:
            return _value(constant, constant.value)
    try:
        return None if written is None else repr(ast.literal_eval(str(written)))
    except (ValueError, SyntaxError):
        return COMPUTED


def _is_awaited(function: Function) -> bool:
    result = str(function.returns)
    is_generator = result.startswith(("AsyncIterator", "AsyncGenerator"))
    return ("async" in function.labels and not is_generator) or bool(AWAITABLE.match(result))


def _is_field(member: Object) -> bool:
    """Whether it is a field of a record, such as the statistics."""
    kind = member.parent
    is_record = "dataclass" in kind.labels or any(str(base) in ("Struct", "NamedTuple") for base in kind.bases)
    return member.is_attribute and is_record


def _is_internal(found: Object | None) -> bool:
    return found is not None and bool(INTERNAL.search(_text(found)))


def _text(found: Object) -> str:
    return found.docstring.value if found.docstring else ""
