"""When two requests with one id count as equal: if they differ only in arguments and fields that have their default."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.entities.atomic.wire import DIGEST_BYTES, digest
from barrel_p2p.errors import ConfigError
from barrel_p2p.process.reasons import is_signal
from barrel_p2p.servers.methods import KEYWORDS, Method
from barrel_p2p.term import classes, models, plain_classes
from barrel_p2p.term.former_keys import former_form
from barrel_p2p.term.keys import canonical

_SCALARS: Final = frozenset((str, bytes, int, float))


def normal_digest(method: Method, request: Any) -> bytes | None:
    """The digest of a request without its defaults. None: the digest of its caller is the only one."""
    normal = _normal_request(method, request)
    if normal is not None:
        with suppress(ValueError):
            return digest(normal)[:DIGEST_BYTES]
    return None


def former_digests(method: Method, request: Any) -> set[bytes]:
    """The other digests that 0.3.0 may have stored for a request."""
    digests = set()
    for former in map(former_form, (request, _normal_request(method, request))):
        if former is not None:
            with suppress(ValueError):
                digests.add(digest(former)[:DIGEST_BYTES])
    return digests


def _normal_request(method: Method, request: Any) -> Any | None:
    keywords = {}
    if is_signal(request, KEYWORDS, 3):
        _, request, keywords = request
    parts = request if type(request) is tuple else (request,)
    defaults = method.parameters.defaults
    if not (defaults or keywords) and _SCALARS.issuperset(map(type, parts[1:])):
        return None
    try:
        bound = method.parameters.signature.bind(*parts, **keywords)
        # A named tuple arrives as a tuple, so only the annotation knows its defaults.
        rebuilt = {name: method.parameters.rebuilt(name, value) for name, value in bound.arguments.items()}
        bound.arguments = _without(defaults, rebuilt)
        return method.request(bound.args[1:], bound.kwargs)
    except (TypeError, ValueError, RecursionError):  # Only the very same request is equal to this one.
        return None


def _without(defaults: Mapping[str, Any], fields: Mapping[Any, Any]) -> Any:
    kept = {name: _normal(value) for name, value in fields.items()}
    for name in defaults.keys() & kept.keys():
        with suppress(ValueError):  # The default can't be sent.
            if canonical(kept[name]) == canonical(_normal(defaults[name])):
                del kept[name]
    return kept


def _normal(value: Any) -> Any:
    kind: Any = type(value)
    if kind in (list, tuple):
        return kind(map(_normal, value))
    if isinstance(value, dict) and kind not in classes.written:
        return _without({}, value)
    if hasattr(kind, "_field_defaults") and kind not in classes.written:  # Only its last fields can be left out.
        kept = _without(kind._field_defaults, value._asdict())
        return _normal(value[: max(map(kind._fields.index, kept), default=-1) + 1])
    defaults = _defaults(kind)
    if defaults is not None:
        with suppress(ConfigError):  # The codec has a form of its own for this class.
            struct = (classes.written.get(kind) or classes.of_plain_data(kind)[0])(value)
            struct.pop(models.FIELDS_SET, None)
            return _without(defaults, struct)
    return value


@lru_cache(maxsize=1024)
def _defaults(kind: Any) -> dict[str, Any] | None:
    """The defaults of a class with fields. A factory counts only if it is a class, as a function may have effects."""
    if models.is_model(kind):
        fields = [(name, each.default, each.default_factory) for name, each in kind.model_fields.items()]
    elif issubclass(kind, Struct):
        fields = [(name, each, getattr(each, "factory", None)) for name, each in plain_classes.defaults(kind).items()]
    elif dataclasses.is_dataclass(kind):
        fields = [(each.name, each.default, each.default_factory) for each in dataclasses.fields(kind)]
    else:
        return getattr(kind, "_field_defaults", None)
    return {name: factory() if isinstance(factory, type) else default for name, default, factory in fields}
