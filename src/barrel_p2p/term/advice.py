"""What a program can do about a value that has no term."""

from __future__ import annotations

import inspect
import os
import sys
from collections import deque
from collections.abc import MappingView
from types import GeneratorType
from typing import Any, Final

from barrel_p2p.term import classes, models, plain_classes

#: Conversions for the tables and columns of other packages, by package and class. Their attributes don't hold
#: plain data, so a bare ``sendable`` wouldn't help. Pandas marks a missing value with NaN, which has no term.
_CONVERSIONS: Final = {
    ("pandas", "DataFrame"): 'value.astype(object).where(value.notna(), None).to_dict("tight")',
    ("pandas", "Series"): "value.astype(object).where(value.notna(), None).tolist()",
    ("pandas", "Index"): "value.tolist()",
    ("polars", "DataFrame"): "value.fill_nan(None).to_dict(as_series=False)",
    ("polars", "Series"): "value.to_list()",
    ("pyarrow", "Table"): "value.to_pydict()",
    ("pyarrow", "RecordBatch"): "value.to_pydict()",
    ("pyarrow", "Array"): "value.to_pylist()",
    ("pyarrow", "ChunkedArray"): "value.to_pylist()",
    ("pyarrow", "Buffer"): "value.to_pybytes()",
}
_RECIPES: Final = "see docs/how-to/own-data.md"


def for_value(value: Any) -> str | None:
    kind = type(value)
    if inspect.isawaitable(value):
        return "an await is missing where it was made"
    if any(base.__module__.startswith("barrel_p2p.servers.") for base in kind.__mro__):
        return "send the server's pid or name, or the entity's key, and let the receiver call at() or ref()"
    if isinstance(value, os.PathLike):
        return "send os.fspath(value)"
    if isinstance(value, (deque, range, MappingView, GeneratorType)):
        return "send list(value)"
    for base in kind.__mro__:
        name = (base.__module__.partition(".")[0], base.__name__)
        if name == ("torch", "Tensor"):  # numpy lacks some of its types, such as bfloat16
            return f"send its bytes with its dtype and shape, by barrel_p2p.sendable with dump and load ({_RECIPES})"
        conversion = _CONVERSIONS.get(name)
        if conversion is not None:
            return f"send {conversion}, or call barrel_p2p.sendable with dump and load on all nodes ({_RECIPES})"
    if models.has_text_form(kind):
        return "send str(value)"
    if classes.is_ordinary(kind) and _may_be_edited(kind):
        return f"make it a dataclass, or {for_class(kind)}"
    return None


def for_class(kind: type) -> str:
    """How to register a class. One that an earlier deployment may have sent as plain data keeps that name."""
    name = plain_classes.name_of(kind)
    if not plain_classes.is_data(kind) or plain_classes.find(name) is None:
        name = kind.__name__
    decorator = f"barrel_p2p.sendable({name!r})"
    if _may_be_edited(kind):
        return f"put @{decorator} before the class on all nodes"
    return f"call {decorator}({kind.__name__}) on all nodes"


def _may_be_edited(kind: type) -> bool:
    package = kind.__module__.partition(".")[0]
    return package != "barrel_p2p" and package not in sys.stdlib_module_names
