"""An operator sees each failure, and no stop on purpose."""

import asyncio
import re

import pytest

from barrel_p2p import CallError, Entity, GenServer, Overloaded, Refused, Supervisor, method, via
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.node.failures import AppFailures
from barrel_p2p.node.losses import Losses
from harness.alerts import alerts
from harness.internals import service_of
from harness.stories import story


class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        pass

    @method(concurrent=True)
    async def wait(self, seconds):
        await asyncio.sleep(seconds)

    @method
    async def work(self, seconds):
        await asyncio.sleep(seconds)

    @method
    async def refuse(self):
        raise Refused("no")

    @method
    async def crash(self):
        raise ValueError("a bug")

    @method
    async def store(self):
        await self.save(1)


class Prices(GenServer):
    @method
    async def quote(self):
        return 1


def series(host, name):
    return dict(host.node.telemetry.metrics()[f"barrel_p2p.{name}"].series)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("end", ["failed", "dead", "stopped"])
@story
async def test_all_members_count_a_failed_app_and_a_dead_node_but_no_stop(world, end):
    *others, worker = await world.cluster(12)
    await asyncio.sleep(10)
    if end == "failed":
        await worker.run(service_of(worker.node, AppFailures).report)
    if end == "dead":
        worker.kill()
    else:
        await worker.stop()
    await asyncio.sleep(30)
    for host in others:
        assert series(host, "members.lost") == {("dead",): end == "dead", ("failed",): end == "failed"}
        problems = [(loss.what, loss.subject) for loss in service_of(host.node, Losses).recent()]
        assert problems == ([] if end == "stopped" else [(end, worker.name)])
    await worker.start()
    await world.until(lambda: not any(service_of(host.node, Losses).recent() for host in others))


@story
async def test_a_caller_counts_each_failed_call_by_its_reason(world):
    web, host = await world.cluster(2)
    await host.run(host.node.entities.register, Cart)

    async def program():
        cart = Cart.ref("ann", timeout=1)
        await Cart.ref("ann", timeout=30).store()
        await asyncio.sleep(10)  # A timeout just after the start of the store would count as its outage.
        for call in (cart.refuse(), cart.wait(5), asyncio.wait_for(cart.wait(5), 0.5), cart.crash()):
            with pytest.raises((CallError, TimeoutError)):
                await call

    await web.run(program)
    counts = {reason: count for (_, reason), count in series(web, "entity.call.failures").items()}
    assert {reason for reason, count in counts.items() if count == 1} == {"timeout", "cancelled", "crashed"}
    assert sum(counts.values()) == 3


@pytest.mark.slow
@story
async def test_a_caller_counts_each_rejection_in_a_rush(world):
    web, host = await world.cluster(2)
    await host.run(host.node.entities.register, Cart)

    async def program():
        await Cart.ref("ann", timeout=30).store()
        calls = []
        for _ in range(1500):
            calls.append(asyncio.ensure_future(Cart.ref("ann", timeout=1).work(0.02)))
            await asyncio.sleep(0.002)
        return await asyncio.gather(*calls, return_exceptions=True)

    rejected = sum(isinstance(result, Overloaded) for result in await web.run(program))
    assert rejected > 500
    assert series(web, "entity.call.failures")["cart", "overloaded"] == rejected
    shed = [count for each in (web, host) for key, count in series(each, "entity.calls").items() if key[-1] == "shed"]
    assert sum(shed) >= rejected  # The host also sheds calls that time out before its answer arrives.


@story
async def test_each_series_of_an_alert_exists_before_its_first_event(world):
    web, host = await world.cluster(2)
    await host.run(host.node.entities.register, Cart)
    await host.run(Prices.start, name=via("pool", "prices"))

    async def program():
        await Cart.ref("ann", timeout=30).store()
        await Prices.at(via("pool", "prices")).quote()
        await asyncio.sleep(5)

    await web.run(program)
    await host.run(Supervisor.start_link, [])
    lines = [line for each in (web, host) for line in (await each.run(prometheus_text, each.node)).splitlines()]
    assert len(alerts()) > 20
    for alert in alerts():
        for name, patterns in alert.selectors():
            labels = [dict(re.findall(r'(\w+)="(.*?)"', line)) for line in lines if line.startswith(name + "{")]
            assert labels or "channel_round_trip" in name, alert  # The simulated transport measures none.
            for label, pattern in patterns.items():
                assert set(pattern.split("|")) <= {each[label] for each in labels}, alert
