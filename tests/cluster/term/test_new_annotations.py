"""Annotations as newer versions of Python allow them."""

import sys

import pytest

from barrel_p2p import Atom
from barrel_p2p.term.codec import decode, encode
from harness.term.versions import release as release

pytestmark = pytest.mark.newest_python

UNDEFINED_NAMES = """
from typing import TypedDict
from barrel_p2p import Entity, method

@dataclass
class Comment:
    replies: list[Comment]
    author: OnlyForCheckers = None

class Packed(msgspec.Struct):
    author: OnlyForCheckers

class Pair(NamedTuple):
    author: OnlyForCheckers

class Entry(TypedDict):
    author: OnlyForCheckers

def echo(value: OnlyForCheckers) -> OnlyForCheckers:
    return value

class Forum(Entity):
    kind = "forum"

    async def init(self, key: OnlyForCheckers, state: OnlyForCheckers = None):
        pass

    @method
    async def echo(self, value: Comment | Packed | Pair | Entry) -> OnlyForCheckers:
        await self.save(value)
        return value
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="older versions evaluate annotations at once")
async def test_an_annotation_may_have_names_that_are_not_defined(cluster, release, caplog):
    shop = release(UNDEFINED_NAMES)
    one, other = await cluster.node("one"), await cluster.node("other")
    other.export(shop.echo, module="shop")
    other.entities.register(shop.Forum)
    for value in (shop.Comment([shop.Comment([])]), shop.Packed(1), shop.Pair(1), {"author": 1}):
        assert await one.rpc(other.name, "shop", "echo", [value], timeout=30) == value
        assert await shop.Forum.ref("key", node=other, timeout=30).echo(value) == value
    assert "isn't registered" not in caplog.text


ALIASES = """
from collections.abc import AsyncIterator
from barrel_p2p import method

class Status(StrEnum):
    OPEN = "open"

type Name = str
type Maybe[T] = T | None
type Statuses = AsyncIterator[Status]

@dataclass
class User:
    name: Name
    nickname: "Name | None"

class Desk(GenServer):
    @method
    async def echo(self, name: Maybe[Name], user: Maybe[User] = None):
        return name, user

    @method
    async def statuses(self) -> Statuses:
        yield "open"
"""


@pytest.mark.skipif(sys.version_info < (3, 12), reason="older versions have no type statement")
async def test_an_alias_converts_like_its_target(cluster, release):
    shop = release(ALIASES)
    node = await cluster.node("one")
    pid = await shop.Desk.start(node=node)
    desk = shop.Desk.at(pid, node, timeout=30)
    user = shop.User("Ann", "A")
    assert decode(encode(shop.User(b"Ann", b"A"))) == user
    assert await desk.echo(b"Ann", {Atom("name"): b"Ann", Atom("nickname"): b"A"}) == ("Ann", user)
    assert [type(status) async for status in desk.statuses()] == [shop.Status]
    assert await desk.echo(5) == (5, None), "no release has refused an argument for its alias"
