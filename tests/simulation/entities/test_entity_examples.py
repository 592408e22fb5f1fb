"""The entities of ``examples/devices`` and ``examples/orders``, on hosts that are killed."""

import ast
import asyncio
import runpy
from collections import Counter
from contextlib import suppress

import pytest

from barrel_p2p import NodeDown
from harness.paths import ROOT
from harness.stories import story


def example(name):
    return runpy.run_path(str(ROOT / "examples" / name / f"{name}.py"))


@pytest.mark.parametrize(("name", "most"), [("devices", 35), ("orders", 60)])
def test_an_example_is_short_and_has_no_loop(name, most):
    text = (ROOT / "examples" / name / f"{name}.py").read_text()
    assert sum(bool(line.strip()) for line in text.splitlines()) <= most
    assert not [node for node in ast.walk(ast.parse(text)) if isinstance(node, (ast.While, ast.For, ast.Try))]


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_exactly_the_silent_devices_raise_their_alarm(world, capsys):
    device = example("devices")["Device"]
    hosts = await world.cluster(3, lambda node: node.entities.register(device))
    fleet = await world.client(contact_nodes=[host.name for host in hosts])

    async def beat(number):
        await asyncio.sleep(number)
        for _ in range(4 if number % 10 else 1):
            await device.ref(f"device-{number}", timeout=60).heartbeat()
            await asyncio.sleep(100)

    beating = fleet.run(lambda: asyncio.gather(*map(beat, range(100))))
    await asyncio.sleep(150)
    hosts[0].power_off()
    await beating
    assert sorted(capsys.readouterr().out.splitlines()) == [f"device-{n} is offline" for n in range(0, 100, 10)]


@pytest.mark.slow
@story
async def test_money_and_stock_stay_exact_through_kills_of_each_host(world):
    module = example("orders")
    balance, order = module["Balance"], module["Order"]
    hosts = await world.cluster(3, lambda node: [node.entities.register(kind) for kind in (balance, order)])
    shop = await world.client(contact_nodes=[host.name for host in hosts])
    for key, amount in {"tea": 100, "ann": 100, "ben": 2000}.items():
        await shop.run(balance.ref(key).add, amount)
    statuses, is_calm = Counter(), False

    async def buy(customer, lane):
        while not is_calm or not statuses["sold out"]:
            key = f"{customer} {lane} {statuses.total()}"
            await order.ref(key, timeout=120).place(customer, "tea", 10)
            status = "accepted"
            while status == "accepted":
                await asyncio.sleep(0.1)
                with suppress(NodeDown):
                    status = await order.ref(key, timeout=120).get_status()
            statuses[status] += 1

    buying = shop.run(lambda: asyncio.gather(*(buy(name, lane) for name in ("ann", "ben") for lane in range(3))))
    for host in hosts:
        before = statuses.total()
        while statuses.total() < before + 25:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        host.kill()
        await host.start()
    is_calm = True
    await buying
    tea, ann, ben = [await shop.run(balance.ref(key, timeout=60).add, 0) for key in ("tea", "ann", "ben")]
    assert statuses["declined"] and tea == 100 - statuses["paid"] and ann + ben == 2100 - 10 * statuses["paid"]
