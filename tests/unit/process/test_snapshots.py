"""The copy of a thread's message shares all that can't change, and nothing else."""

from dataclasses import dataclass
from threading import Event

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p.process.call import GEN_CAST
from barrel_p2p.process.isolation import Isolation
from barrel_p2p.term.codec import Codec
from harness.samples import examples

CODEC = Codec()
snapshot = Isolation(CODEC, None, builds_objects=False).snapshot
IMAGE = bytes(1000)

values = st.recursive(
    st.integers() | st.binary() | st.binary().map(bytearray),
    lambda parts: st.lists(parts) | st.lists(parts).map(tuple) | st.dictionaries(st.integers(), parts),
    max_leaves=20,
)


def clear(value):
    if isinstance(value, (tuple, list, dict)):
        for part in value.values() if isinstance(value, dict) else value:
            clear(part)
    if hasattr(value, "clear"):
        value.clear()


@pytest.mark.slow
@examples(200)
@given(values)
def test_a_later_change_does_not_reach_the_copy(value):
    sent = CODEC.encode(value)
    copy = snapshot(value)
    clear(value)
    assert CODEC.encode(copy) == sent


@pytest.mark.parametrize("job", [(IMAGE, 1), [IMAGE] * 100, {0: IMAGE, 1: [2]}, (IMAGE, {1, 2})], ids=type)
def test_the_bytes_of_a_cast_are_shared(job):
    _, (_, copy) = snapshot((GEN_CAST, ("cut", job)))
    assert copy[0] is IMAGE


@dataclass
class Job:
    number: int


@pytest.mark.parametrize("unsendable", [Event(), "\ud800", {Event(): 1}], ids=["object", "text", "key"])
def test_a_message_that_can_only_stay_on_its_node_keeps_its_objects(unsendable):
    message = (GEN_CAST, ("run", Job(1), unsendable))
    assert snapshot(message) is message


@dataclass
class Tile:
    image: object


@dataclass(frozen=True, slots=True)
class SlottedTile:
    image: object


class StructTile(msgspec.Struct):
    image: object


@pytest.mark.parametrize("kind", [Tile, SlottedTile, StructTile])
def test_the_bytes_in_the_fields_of_an_object_are_shared(kind):
    assert snapshot(kind(IMAGE))["image"] is IMAGE
    _, (_, copy) = snapshot((GEN_CAST, ("cut", kind(kind(IMAGE)))))
    assert copy["image"]["image"] is IMAGE


def test_a_later_change_of_an_object_does_not_reach_the_copy():
    tile = Tile(Tile(bytearray(IMAGE)))
    sent = CODEC.encode(tile)
    copy = snapshot(tile)
    tile.image.image.clear()
    tile.image = None
    assert CODEC.encode(copy) == sent
