"""The pids of a node after it has started more processes than there are ids."""

from __future__ import annotations

import asyncio

import pytest

from barrel_p2p import Pid, is_alive, receive, self_pid, send, spawn
from barrel_p2p.process import runtime as runtime_module
from harness.process.processes import mailbox, process_block


async def test_ids_are_reused_with_the_next_serial_unless_their_process_lives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime_module, "MAX_ID", 4)
    monkeypatch.setattr(runtime_module, "MAX_SERIAL", 1)

    async with process_block():
        living: list[Pid] = [self_pid(), spawn(receive)]
        seen = set()
        for _ in range(20):
            pid = spawn(asyncio.sleep, 0)
            assert pid not in living and 1 <= pid.id <= 4 and pid.serial in (0, 1)
            seen.add(pid)
            assert await mailbox() == []
        assert len(seen) == 2 * (4 - len(living)), "every id but those of the living is used"
        assert all(map(is_alive, living))
        send(living[1], "end")
