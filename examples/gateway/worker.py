"""Serves a model, and hosts the tenants' limits and batch jobs: ``barrel start NAME --app worker:main``."""

import asyncio
import os
import random
import time
from contextlib import aclosing

from barrel_p2p import Entity, GenServer, Node, Pid, Refused, attempt, method, monitor, via


class Tenant(Entity):
    kind = "tenant"

    async def init(self, key: str, state: tuple | None = None) -> None:
        self.used, self.holders, self.deadline, *_ = *(state or (0, [])), 0.0  # A state may lack its deadline.
        for holder in self.holders:  # Monitors don't move with an entity.
            monitor(holder)

    @method
    async def admit(self, holder: Pid, per_minute: int, at_once: int) -> None:
        if time.time() >= self.deadline:  # The reminder may be late.
            self.used, self.deadline = 0, time.time() + 60
            await self.remind_after("window", 60)
        if self.used >= per_minute or len(self.holders) >= at_once:
            raise Refused("rate limit" if self.used >= per_minute else "too many at once")
        monitor(holder)
        await self.keep(self.used + 1, [*self.holders, holder])

    async def handle_info(self, down: tuple) -> None:
        await self.keep(self.used, [holder for holder in self.holders if holder != down[3]])

    async def handle_reminder(self, name: str) -> None:
        self.deadline = 0.0

    async def keep(self, used: int, holders: list[Pid]) -> None:
        self.used, self.holders = used, holders
        await self.save((used, holders, self.deadline))


async def run_model(tenant: str, prompt: str):
    for word in prompt.split():
        yield await asyncio.sleep(0.05, f"{word} ")  # stands for computing a token


class Model(GenServer):
    async def init(self, node: Node) -> None:
        self.node = node

    @method(max_concurrency=8)
    async def generate(self, tenant: str, prompt: str):
        async with self.node.process() as holder, aclosing(run_model(tenant, prompt)) as tokens:
            limits = self.node.maps.open("limits")[tenant]
            await Tenant.ref(tenant).admit(holder, limits["per_minute"], limits["at_once"])
            yield ""  # The request is admitted, and keeps its slot until the process `holder` ends.
            async for token in tokens:
                yield token


async def generate(node: Node, tenant: str, model: str, prompt: str):
    route = (await node.maps.aopen("routes"))[model]
    where, prefer = {"model": model, "version": route["stable"]}, {"zone": node.options.zone}
    if "canary" in route and random.random() < route.get("share", 0):  # The stable version stands in for it.
        where["version"], prefer = {route["stable"], route["canary"]}, {"version": route["canary"]}
    return Model.at(via("pool", "models", where=where, prefer=prefer), node, timeout=30).generate(tenant, prompt)


class Batch(Entity):
    kind, max_running_reminders, concurrent_reminders = "batch", 1, True

    async def init(self, key: tuple[str, str], state: dict | None = None) -> None:
        self.job = state or {"status": "unknown"}

    @method(atomic=True)
    async def submit(self, model: str, prompts: list[str]) -> bool:
        if self.job["status"] == "unknown":
            self.job = {"status": "running", "model": model, "prompts": prompts, "answers": []}
            await self.save(self.job)
            await self.remind_after("step", 0)
        return (self.job["model"], self.job["prompts"]) == (model, prompts)

    @method
    async def progress(self) -> dict:
        return self.job

    @method
    async def end(self, status: str) -> None:
        if self.job["status"] == "running":
            self.job["status"] = status
            await self.save(self.job)

    async def handle_reminder(self, name: str) -> None:
        left = self.job["prompts"][len(self.job["answers"]) :]
        if self.job["status"] != "running" or not left or attempt() > 10:
            return await self.end("failed" if left else "done")
        try:
            tokens = [token async for token in await generate(self.node, self.key[0], self.job["model"], left[0])]
        except Refused:  # The tenant is at a limit, which is no failed attempt.
            return await self.remind_after("step", 1)
        self.job["answers"].append("".join(tokens))
        await self.save(self.job)
        await self.remind_after("step", 0)


class UrgentBatch(Batch):
    kind, max_running_reminders = "urgent_batch", 4


async def main(node: Node) -> None:
    with node.hold_readiness():
        for name, ttl_ms in ("routes", None), ("limits", None), ("sessions", 3_600_000):
            await node.maps.aopen(name, ttl_ms=ttl_ms, persist=True)
        for kind in Tenant, Batch, UrgentBatch:
            node.entities.register(kind)
        meta = {"model": os.environ["MODEL"], "version": int(os.environ["VERSION"]), "zone": node.options.zone}
        await Model.start_link(node, name=via("pool", "models", meta=meta))
    await asyncio.Event().wait()
