"""Reads the stored records of entities on a simulated host."""

from barrel_p2p.entities.atomic.host import AtomicMethods
from barrel_p2p.entities.atomic.replies import Replies
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import decode

_make_room = AtomicMethods._make_room  # A test may replace the count of its fixture.


def store_of(host, server):
    return host.node.entities._service.hosts[server.kind].states.store


async def record_of(host, server, key):
    return decode(await host.run(store_of(host, server).read, server.kind, Key(key).row()))


async def count_held(host, server, key):
    return sum(reply.is_held for reply in (await record_of(host, server, key)).replies.values())


def remember_only(monkeypatch, count):
    """A reply expires after ``count`` further ids, as if a day had passed. Only a pin or a hold outlasts them."""

    async def make_room_and_expire(self, entity, state, call, header):
        refusal = await _make_room(self, entity, state, call, header)
        while refusal is None and header.is_external and len(state.replies._recent) >= count:
            state.replies._evict(next(iter(state.replies._recent)))
        return refusal

    monkeypatch.setattr(AtomicMethods, "_make_room", make_room_and_expire)
    monkeypatch.setattr(Replies, "fills_segment", lambda self: False)
