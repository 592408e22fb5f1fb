"""Real nodes with all services, in a simulated world. ``internals/simulator.md`` describes it."""

from barrel_p2p.testing.world.host import Host, Killed
from barrel_p2p.testing.world.world import World, WorldFailed

__all__ = ["Host", "Killed", "World", "WorldFailed"]
