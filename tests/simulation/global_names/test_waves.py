"""Whom a wave waits for, when echoes overtake each other."""

import asyncio

from barrel_p2p.global_names.service import GlobalService
from harness.stories import story


@story
async def test_a_late_echo_does_not_hide_a_client_that_a_later_wave_has_reported(world, monkeypatch):
    origin, busy = await world.cluster(2)
    client = await world.client(contact_nodes=[origin.name])
    await asyncio.sleep(3)
    waves = origin.node._service(GlobalService)._names._waves
    patient_began = asyncio.Event()
    client_reported = asyncio.Event()

    async def echo(question, missing, *, is_patient=False):
        if is_patient:
            patient_began.set()
            await client_reported.wait()
            return {origin.name: "free", busy.name: "free"}, {}
        if client.name in missing:
            return {client.name: "taken"}, {}
        if not patient_began.is_set():
            return {origin.name: "free"}, {}
        client_reported.set()
        return {origin.name: "free"}, {client.name: waves._table[client.name].creation}

    monkeypatch.setattr(waves, "_send", echo)
    answers = await origin.run(waves.ask_all, "scheduler")
    assert answers == {origin.name: "free", busy.name: "free", client.name: "taken"}
