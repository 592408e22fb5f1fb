"""A simulated host that a test starts by itself has ``auto_init=True``, unless the test gives that option.

Simulated hosts don't listen on loopback, so each story would otherwise begin with ``init``. The hosts of
``world.cluster`` keep the default, and so does a host that is started with ``auto_init=None``.
"""

from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.host import Host


def pytest_configure():
    start, cluster = Host.start, World.cluster

    def start_single(host, app=None, **options):
        return start(host, app, **{"auto_init": True} | host._options | options)

    def start_cluster(world, size, app=None, **options):
        return cluster(world, size, app, **{"auto_init": None} | options)

    Host.start = start_single
    World.cluster = start_cluster
