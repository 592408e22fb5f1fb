"""A simulated fleet of workers."""

import asyncio

from barrel_p2p import GenServer, Refused, Stop, call, method, via

POOL = via("pool", "work")


class Worker(GenServer):
    """Each request is noted in ``log``, with the worker's node. A number is the seconds of its work."""

    async def init(self, node, log, init_s=0):
        self.home, self.log = node.name, log
        await asyncio.sleep(init_s)

    async def handle_call(self, request, from_):
        self.log.append((self.home, request))
        match request:
            case "raise":
                raise ValueError("bad request")
            case "refuse":
                raise Refused("no")
            case "unsendable":
                return object()
            case "stop":
                await asyncio.sleep(1)
                return Stop("normal")
        await asyncio.sleep(request)
        return self.home

    async def handle_cast(self, request):
        await self.handle_call(request, None)

    handle_info = handle_cast

    @method
    async def alone(self, request):
        return await self.handle_call(request, None)

    @method(max_concurrency=1)
    async def limited(self, request):
        return await self.handle_call(request, None)

    @method(concurrent=True)
    async def beside(self, request):
        return await self.handle_call(request, None)

    @method(concurrent=True)
    async def items(self, request):
        yield self.home
        yield await self.handle_call(request, None)


async def fleet(world, size, name=POOL, **options):
    """Return a caller, the hosts of the workers, and their log."""
    caller, *workers = await world.cluster(size + 1, **options)
    log = []
    for host in workers:
        await host.run(Worker.start, host.node, log, name=name)
    await world.until(lambda: len(caller.node.registry.lookup("work")) == size)
    return caller, workers, log


async def labelled_fleet(world, *metas, server=Worker):
    """As ``fleet``, with a worker for each metadata."""
    caller, *workers = await world.cluster(len(metas) + 1)
    log = []
    for host, meta in zip(workers, metas, strict=True):
        await host.run(server.start, host.node, log, name=via("pool", "work", meta=meta))
    await world.until(lambda: len(caller.node.registry.lookup("work")) == len(metas))
    return caller, workers, log


def pid_on(host):
    return host.node.registry.lookup_local("work").pid


async def traffic(caller, per_s, seconds, work_s=0.1):
    """Call at a steady rate. Return the futures of the calls."""
    calls = []
    for _ in range(round(per_s * seconds)):
        calls.append(caller.run(call, POOL, work_s))
        await asyncio.sleep(1 / per_s)
    return calls


async def failures(calls):
    return [each for each in await asyncio.gather(*calls, return_exceptions=True) if isinstance(each, Exception)]


def series(host, name):
    return host.node.telemetry.metrics()[f"barrel_p2p.{name}"].series
