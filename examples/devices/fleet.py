"""Sends the heartbeats of many devices. Every hundredth device sends only one."""

import asyncio
import os
from contextlib import suppress

from devices import SILENCE, Device

import barrel_p2p

HOSTS = ["one@127.0.0.1", "two@127.0.0.1", "three@127.0.0.1"]
DEVICES = int(os.environ.get("DEVICES", "20000"))


async def beat(number: int) -> None:
    await asyncio.sleep(SILENCE / 4 * number / DEVICES)
    while True:
        await Device.ref(f"device-{number}", timeout=SILENCE / 2).heartbeat()
        if number % 100 == 0:
            return
        await asyncio.sleep(SILENCE / 4)


async def main() -> None:
    async with barrel_p2p.client(contact_nodes=HOSTS):
        await asyncio.gather(*map(beat, range(DEVICES)))


with suppress(KeyboardInterrupt):
    asyncio.run(main())
