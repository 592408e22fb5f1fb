"""A subclass of ``list`` or ``dict`` keeps its bytes, and is refused if it has more than they hold."""

from collections import Counter, OrderedDict, UserList, defaultdict
from functools import cached_property

import pytest

from barrel_p2p import EncodeError, sendable
from barrel_p2p.term.codec import decode, encode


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


class Page(list):
    def __init__(self, items, cursor):
        super().__init__(items)
        self.cursor = cursor


class Rows(dict):
    __slots__ = ("cursor",)


class Totals(list[int]):
    @cached_property
    def total(self):
        return sum(self)


class OwnNamespace(dict):
    def __init__(self, **items):
        super().__init__(items)
        self.__dict__ = self


class Mirror(dict):
    def __init__(self, **items):
        super().__init__(items)
        vars(self).update(items)


@pytest.mark.parametrize(
    "value", [Errors(["wrong"]), LastValues(a=[1]), Endless()], ids=lambda each: type(each).__name__
)
def test_other_items_are_refused(value):
    with pytest.raises(EncodeError, match=rf"at \[0\]: this {type(value).__name__} would lose the items"):
        encode([value])


def test_an_attribute_is_refused_in_any_object_of_a_term():
    rows = Rows(a=1)
    rows.cursor = 7
    for value in [Page([1], 7)], [Rows(), rows]:
        with pytest.raises(EncodeError, match=r"lose its attribute 'cursor'\. Send (list|dict)"):
            encode(value)


def test_a_subclass_without_data_of_its_own_travels_as_its_base():
    mappings = Sorted(b=1, a=2), OrderedDict(a=1), Counter("ab"), defaultdict(list, a=[1]), Rows(a=1)
    for value in *mappings, OwnNamespace(a=[1]), Mirror(a=[1]):
        assert encode(value) == encode(dict(dict.items(value)))
    totals = Totals([1])
    assert totals.total == 1
    assert encode(totals) == encode(Broken([1])) == encode([1])


def test_the_advice_to_register_the_class_works():
    class Known(Page):
        pass

    def dump(page):
        return {"items": list(page), "cursor": page.cursor}

    with pytest.raises(EncodeError):
        encode(Known([1], 7))
    sendable("Containers.Known", dump=dump, load=lambda fields: Known(**fields))(Known)
    assert decode(encode(Known([1], 7))).cursor == 7


@pytest.mark.parametrize(("kind", "stored"), [(DrainingList, [1, 2]), (DrainingDict, {"a": 1})])
def test_the_check_consumes_no_items(kind, stored):
    value = kind(stored)
    assert encode(value) == encode(stored)
    assert value == stored
