"""Reads the stored records of entities on a simulated host."""

from barrel_p2p.entities.atomic import replies
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.layout import Layout
from barrel_p2p.entities.record.record import decode


def store_of(host, server):
    return host.node.entities._service.hosts[server.kind].states.store


async def record_of(host, server, key):
    return decode(await host.run(store_of(host, server).read, server.kind, Key(key).row()))


async def count_held(host, server, key):
    return sum(reply.is_held for reply in (await record_of(host, server, key)).replies.values())


def remember_only(monkeypatch, count):
    """Hosts write no pages, as beside one that can't read them. Only a pin or a hold then outlasts ``count`` ids."""
    monkeypatch.setattr(Layout, "settings", lambda self, settings=Layout.settings: {"layout": settings(self)["layout"]})
    monkeypatch.setattr(replies, "MAX_EXTERNAL", count)
