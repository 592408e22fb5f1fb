"""The warning about keys of 0.8.0 looks at the objects in a key, and not at its texts."""

from dataclasses import dataclass
from functools import cached_property

import pytest

from barrel_p2p import Atom, sendable
from barrel_p2p.entities.keys import Key
from harness.logs import warnings_in

pytestmark = pytest.mark.slow  # It needs attrs.


@dataclass(frozen=True)
class Box:
    content: object


@pytest.mark.parametrize(
    "key_with",
    [lambda x: x, lambda x: (1, [x]), lambda x: {"a": x}, lambda x: {x: 1}, lambda x: frozenset([x]), Box],
)
def test_only_an_object_of_the_class_gets_the_warning(caplog, key_with):
    import attrs

    @sendable("cached_order")
    @attrs.frozen(slots=False)
    class Order:
        price: int

        @cached_property
        def total(self):
            return self.price

    for text in "cached_order", Atom("cached_order"), b"w\x0a__struct__w\x0ccached_order":
        Key((key_with(text), 42))
    assert not warnings_in(caplog)
    for _ in range(2):
        Key(key_with(Order(1)))
    (warning,) = warnings_in(caplog)
    assert "may start empty" in warning
