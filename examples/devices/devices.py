"""Each device renews an alarm at every heartbeat. The alarm of a device that falls silent goes off."""

import os

from barrel_p2p import Entity, method

SILENCE = float(os.environ.get("SILENCE", "300"))  # seconds


class Device(Entity):
    kind = "device"

    async def init(self, key: str, state: str | None = None) -> None:
        self.status = state or "online"

    @method(atomic=True)
    async def heartbeat(self) -> None:
        self.status = "online"
        await self.save(self.status)
        await self.remind_after("offline", SILENCE)

    async def handle_reminder(self, name: str) -> None:
        print(self.key, "is offline", flush=True)
        self.status = "offline"
        await self.save(self.status)
