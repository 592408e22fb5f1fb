"""A node that offers a service, and notes what its watches and listeners give."""

import asyncio

from commands import obey, settings, until

from barrel_p2p import Node, self_pid, spawn


class Follower:
    def __init__(self, node):
        self.node = node
        self.settings = node.maps.open("settings")
        self.seen = {}
        self.weights = {}  # for each node, the weight in each item of the registry's watch; None if it was missing
        node.registry.register("web", self_pid(), {"weight": 0})
        node.groups.join("web")
        node.election.lead("web", quorum=None)
        spawn(self.follow_services)
        spawn(self.follow, "key", self.settings.watch("step"), lambda step: step)
        spawn(self.follow, "changes", self.settings.watch_all(), lambda change: change.value)
        spawn(self.follow, "group", node.groups.watch("web"), len)
        spawn(self.follow, "leader", node.election.watch("web"), lambda pid: pid and pid.node)
        spawn(self.follow, "members", node.watch_members(), lambda change: [change.node, change.status])
        spawn(self.listen, "pubsub", node.pubsub)
        spawn(self.listen, "gossip", node.gossip)

    async def follow(self, what, items, describe):
        seen = self.seen[what] = []
        async for item in items:
            seen.append(describe(item))

    async def listen(self, what, source):
        async with source.listen("steps") as messages:
            await self.follow(what, messages, lambda step: step)

    async def follow_services(self):
        async for services in self.node.registry.watch("web"):
            weights = {service.node: service.meta["weight"] for service in services}
            for name in {*self.weights, *weights}:
                self.weights.setdefault(name, []).append(weights.get(name))

    async def meet(self, names):
        def has_met():
            has_services = all(self.weights.get(name, [None])[-1] is not None for name in names)
            return has_services and self.seen["group"][-1] == len(names) and self.seen["leader"][-1] == min(names)

        await until(lambda: len(self.node.active_view()) == len(names) - 1, "all nodes are neighbours")
        await until(has_met, "the watches have all nodes")

    async def nodes_when_ready(self):
        """A ready node knows the services of its cluster."""
        await self.node.wait_ready()
        return sorted(service.node for service in self.node.registry.lookup("web"))

    async def read_after_aclose(self):
        """Return what a watch and a listener give once they are closed."""
        watch = self.node.registry.watch("web")
        await anext(watch)
        await watch.aclose()
        async with self.node.pubsub.listen("own") as messages:
            await self.node.pubsub.publish("own", "dropped")
            await messages.aclose()
            return [item async for item in watch] + [message async for message in messages]

    async def step(self, number):
        self.settings["step"] = number
        await self.node.pubsub.publish("steps", number)
        self.node.gossip.broadcast("steps", number)

    async def has_step(self, number):
        """Return the changes of members."""
        readers = ("key", "changes", "pubsub", "gossip")
        await until(lambda: all(self.seen[what][-1:] == [number] for what in readers), f"step {number} has come")
        return self.seen["members"]

    async def set_weights(self, last):
        for weight in range(1, last + 1):
            self.node.registry.update("web", {"weight": weight})
            await asyncio.sleep(0.01)

    async def weights_up_to(self, name, last):
        await until(lambda: self.weights[name][-1] == last, f"{name} has the weight {last}")
        return self.weights[name]


async def main():
    async with Node(**settings()) as node:
        await obey(Follower(node))


asyncio.run(main())
