"""A subclass of ``list`` or ``dict`` keeps its bytes, and gets a warning if its methods show other items."""

from collections import Counter, OrderedDict, UserList, defaultdict

import pytest

from barrel_p2p.term.codec import encode
from harness.logs import warnings_in


class Errors(UserList, list):
    """As in Django, the items are in an attribute."""


class LastValues(dict):
    def items(self):
        return ((key, values[-1]) for key, values in super().items())


class Endless(dict):
    def items(self):
        while True:
            yield "a", 1


class DrainingList(list):
    def __iter__(self):
        while self:
            yield self.pop()


class DrainingDict(dict):
    def __iter__(self):
        while self:
            yield self.popitem()[0]


class Sorted(dict):
    def __iter__(self):
        return iter(sorted(super().__iter__()))


class Broken(list):
    def __len__(self):
        raise RuntimeError


@pytest.mark.parametrize(
    ("value", "stored"),
    [(Errors(["wrong"]), []), (LastValues(a=[1]), {"a": [1]}), (Endless(), {})],
    ids=["Errors", "LastValues", "Endless"],
)
def test_other_items_get_one_warning(caplog, value, stored):
    for _ in range(2):
        assert encode([value]) == encode([stored])
    (warning,) = warnings_in(caplog)
    assert type(value).__name__ in warning


def test_the_same_items_get_no_warning(caplog):
    for value in Sorted(b=1, a=2), OrderedDict(a=1), Counter("ab"), defaultdict(list, a=[1]):
        assert encode(value) == encode(dict(dict.items(value)))
    assert encode(Broken([1])) == encode([1])
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("kind", "stored"), [(DrainingList, [1, 2]), (DrainingDict, {"a": 1})])
def test_the_check_consumes_no_items(kind, stored):
    value = kind(stored)
    assert encode(value) == encode(stored)
    assert value == stored
