"""Warns of subclasses of ``list`` and ``dict`` that show other items than their base class stores.

The codec writes the stored items. That can't change, because keys and digests depend on these bytes.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from functools import lru_cache
from itertools import islice
from typing import Any

from barrel_p2p.term.versions import is_first, was_told

log = logging.getLogger("barrel_p2p.term")


def check_contents(value: list[Any] | dict[Any, Any]) -> None:
    """The codec calls this for each object of such a subclass, unless the class is registered."""
    kind: type = type(value)
    if not _has_own_view(kind) or was_told(kind, "contents"):
        return
    if _shows_other_items(value) and is_first(kind, "contents"):
        base = "list" if isinstance(value, list) else "dict"
        plain = "list(value)" if isinstance(value, list) else "dict(value.items())"
        text = "%s.%s shows other items than its base class %s stores, and only the stored items are sent. Send %s"
        log.warning(text, kind.__module__, kind.__qualname__, base, plain)


@lru_cache(1024)
def _has_own_view(kind: Any) -> bool:
    if issubclass(kind, list):
        return kind.__len__ is not list.__len__
    return kind.__len__ is not dict.__len__ or _has_own_items(kind)


def _has_own_items(kind: Any) -> bool:
    return kind.items is not dict.items and kind.items is not OrderedDict.items


def _shows_other_items(value: list[Any] | dict[Any, Any]) -> bool:
    """It doesn't iterate over the value itself, because that may consume the items."""
    try:
        if isinstance(value, list):
            return len(value) != list.__len__(value)
        if len(value) != dict.__len__(value):
            return True
        if not _has_own_items(type(value)):
            return False
        pairs = dict(dict.items(value))
        return dict(islice(value.items(), len(pairs) + 1)) != pairs  # The iterator may never end.
    except Exception:  # The class's own code has failed, which must not fail the send.
        return False
