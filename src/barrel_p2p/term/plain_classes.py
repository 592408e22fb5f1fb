"""Dataclasses, enums and structs of msgspec that the program hasn't registered with ``sendable``.

They are known by their module and name, such as ``shop.cart:Order``. Any member of the cluster can send such a name, so
two rules keep it harmless:

- Only a class that the program has imported already is found. No look-up imports a module.
- Only a class of plain data is created. None of its code runs, because it has no ``__post_init__`` or the like.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
import os
import sys
import time
import types
from collections import Counter, OrderedDict, deque
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Final
from uuid import uuid4

import msgspec

from barrel_p2p.term import models
from barrel_p2p.term.hints import signature_of

MAIN: Final = ("__main__", "__mp_main__")  # the second is the main module in a process of ``multiprocessing``
#: Default factories that only make a value.
_HARMLESS: Final = (
    *(list, dict, set, frozenset, tuple, bytearray, bytes, str, int, float, bool, deque, Counter, OrderedDict, Decimal),
    *(uuid4, time.time, datetime.now, date.today),
)
#: The library's own classes that travel, so that a streamed method can pass a watch on. These names are on the wire.
_ITEMS_OF_WATCHES: Final = (
    "barrel_p2p.maps.watches:MapChange",
    "barrel_p2p.membership.watches:MemberChange",
    "barrel_p2p.registry.state:Service",
)


def name_of(kind: type) -> str:
    """The name of a class on all nodes. The main module has the name by which other programs import it."""
    module = _main_name() if kind.__module__ in MAIN else kind.__module__
    return f"{module}:{kind.__qualname__}"


def find(name: str) -> type | None:
    """The class with a name, if the program has imported it."""
    module_name, _, path = name.partition(":")
    if not path:
        return None
    module = sys.modules.get("__main__" if module_name == _main_name() else module_name)
    found: Any = module
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)  # ``getattr`` could call a module's ``__getattr__``
    return found if isinstance(found, type) and name_of(found) == name else None


def is_data(kind: type) -> bool:
    return issubclass(kind, (enum.Enum, msgspec.Struct)) or dataclasses.is_dataclass(kind)


def has_fields(kind: type) -> bool:
    return issubclass(kind, msgspec.Struct) or (dataclasses.is_dataclass(kind) and not issubclass(kind, enum.Enum))


@functools.lru_cache(1024)
def why_not_plain(kind: type) -> str | None:
    """Why a class must be registered before its values can be sent. None if it need not be."""
    if _is_of_library(kind) and name_of(kind) not in _ITEMS_OF_WATCHES:
        return "is a class of this library"
    if not is_data(kind):
        return "is no dataclass, enum or struct of msgspec"
    if issubclass(kind, enum.Enum):
        code = _code_of_enum(kind)
    elif hooks := [name for name in ("__post_init__", "__del__") if hasattr(kind, name)]:
        code = f"a {hooks[0]}"
    elif issubclass(kind, msgspec.Struct):
        code = None if type(kind).__call__ is type(msgspec.Struct).__call__ else "a metaclass"
    else:
        code = _code_of_dataclass(kind)
    return code and f"has {code}, which would run with data of other nodes"


def lacks_only_consent(kind: type) -> bool:
    """Whether other nodes find a class by its name, and only its code keeps them from creating its objects."""
    return (
        is_data(kind) and not _is_of_library(kind) and why_not_plain(kind) is not None and find(name_of(kind)) is kind
    )


def _is_of_library(kind: type) -> bool:
    return kind.__module__.partition(".")[0] == "barrel_p2p"


def runs_code(kind: Any) -> bool:
    """Whether a dataclass, a struct or a named tuple may do more with its arguments than to store them."""
    if issubclass(kind, enum.Enum):
        return False
    if not is_data(kind):
        return issubclass(kind, tuple) and "_fields" not in vars(kind)
    return hasattr(kind, "__pydantic_fields__") or bool(why_not_plain(kind))


@functools.lru_cache(1024)
def is_only_validated(kind: type) -> bool:
    """Whether pydantic converts the fields of a dataclass, and none of the program's code runs.

    Ask only when an object is made, because the class may name one that is defined later.
    """
    return hasattr(kind, "__pydantic_fields__") and not why_not_plain(kind)


def takes_by_position(kind: Any, fields: tuple[str, ...]) -> bool:
    """Whether the positional parameters of a class are these fields."""
    if issubclass(kind, msgspec.Struct):
        return bool(kind.__match_args__ == fields)
    parameters = signature_of(kind).parameters.values()
    return tuple(each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD) == fields


def factories(kind: type, within: tuple[type, ...] = ()) -> frozenset[str]:
    """The fields whose default is made by code of the program or of a library."""
    if issubclass(kind, msgspec.Struct):
        made = {name: each.factory for name, each in defaults(kind).items() if type(each).__name__ == "Factory"}
    else:
        fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
        made = {each.name: each.default_factory for each in fields if each.default_factory is not dataclasses.MISSING}
    return frozenset(name for name, factory in made.items() if not _is_harmless(factory, (*within, kind)))


def _is_harmless(factory: Any, within: tuple[type, ...]) -> bool:
    if isinstance(factory, type) and is_data(factory):
        return factory not in within and why_not_plain(factory) is None and not factories(factory, within)
    return factory in _HARMLESS


def defaults(kind: Any) -> dict[str, Any]:
    """The defaults of a struct. ``msgspec.structs.fields`` would evaluate the annotations, which may fail."""
    pairs = zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False)
    return {name: default for name, default in pairs if default is not msgspec.NODEFAULT}


def _main_name() -> str:
    main = sys.modules["__main__"]
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    return _script_name(file) if spec is None else spec.name


@functools.lru_cache(1)
def _script_name(file: str | None) -> str:
    return os.path.basename(file).removesuffix(".py") if file else "__main__"


def _code_of_enum(kind: type) -> str | None:
    """A member is looked up by its name, but a combination of flags is created."""
    is_own = inspect.getattr_static(kind, "_missing_") is not vars(enum.Flag)["_missing_"]
    return "a _missing_" if is_own and issubclass(kind, enum.Flag) else None


def _code_of_dataclass(kind: Any) -> str | None:
    """The first part of a dataclass that its creation would run, other than what ``dataclass`` generated."""
    if models.imports(kind):
        return "an ImportString"
    if not isinstance(kind.__new__, types.BuiltinFunctionType):
        return "a __new__"
    if type(kind).__call__ is not type.__call__:
        return "a metaclass"
    if hasattr(kind, "__pydantic_fields__") and models.has_validators(kind):
        return "a validator"
    if not _has_generated_init(kind):
        return "an __init__"
    is_builtin = isinstance(kind.__setattr__, types.WrapperDescriptorType)
    if not is_builtin and not _is_generated(kind, "__setattr__", "frozen"):
        return "a __setattr__"
    for field in dataclasses.fields(kind):
        attribute = inspect.getattr_static(kind, field.name, None)
        if hasattr(type(attribute), "__set__") and not inspect.ismemberdescriptor(attribute):
            return f"a descriptor for {field.name!r}"
    return None


def _has_generated_init(kind: type) -> bool:
    """``dataclass`` keeps a hand-written method, and compiles its own within a function of this name."""
    if not _is_generated(kind, "__init__", "init"):
        return False
    owner = next(base for base in kind.__mro__ if "__init__" in vars(base))
    if "__pydantic_fields__" in vars(owner):  # pydantic replaces any such method by its own
        return True
    code = getattr(vars(owner)["__init__"], "__code__", None)
    return code is not None and code.co_qualname.startswith("__create_fn__.")


def _is_generated(kind: type, method: str, parameter: str) -> bool:
    owner = next(base for base in kind.__mro__ if method in vars(base))
    return bool(getattr(vars(owner).get("__dataclass_params__"), parameter, False))
