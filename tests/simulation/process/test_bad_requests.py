"""A bad request fails its sender, and its receiver lives on."""

import asyncio
import math

import pytest

from barrel_p2p import Atom, CallError, ChildSpec, GenServer, StartError, Supervisor, call, is_alive, receive, stop
from barrel_p2p.process import system
from harness.stories import story


class Till(GenServer):
    def get_state(self):
        return self.total

    async def handle_call(self, request, from_):
        if request == "stop from a task":
            self.stopping = asyncio.create_task(stop("till"))
            return None
        with pytest.raises(CallError) as raised:
            await stop("till")
        return raised.value.reason


@story
async def test_a_server_outlives_a_bug_in_get_state_and_a_stop_with_a_bad_timeout(world):
    async def program():
        till = await Till.start()
        for look in (system.get_state, system.get_status):
            with pytest.raises(CallError, match=r"callback_failed.*total"):
                await look(till)
        with pytest.raises(TypeError, match="timeout must be seconds"):
            await stop(till, timeout="infinity")
        await asyncio.sleep(1)
        assert is_alive(till)

    await (await world.start("a")).run(program)


@story
async def test_a_supervisor_outlives_odd_specifications(world):
    async def program():
        supervisor = await Supervisor.start_link([ChildSpec("patient", receive, shutdown=math.inf)])
        with pytest.raises(StartError, match="invalid_child_id"):
            await Supervisor.start_child(supervisor, ChildSpec(["job", 1], receive))
        _, spec = await call(supervisor, (Atom("get_childspec"), "patient"))
        assert spec["shutdown"] == "infinity"

    await (await world.start("a")).run(program)


@story
async def test_a_server_cannot_wait_for_its_own_end_but_its_tasks_can(world):
    async def program():
        till = await Till.start(name="till")
        assert await call(till, "stop") == "calling_self"
        await call(till, "stop from a task")
        await asyncio.sleep(1)
        assert not is_alive(till)

    await (await world.start("a")).run(program)
