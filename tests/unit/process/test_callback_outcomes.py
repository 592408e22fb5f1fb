"""Cancellations that escape from callbacks, and subclasses of the special results."""

import asyncio

import pytest

from barrel_p2p import (
    CallError,
    GenServer,
    Refused,
    Reply,
    StartError,
    Stop,
    call,
    cast,
    monitor,
    receive,
    send,
    spawn,
)
from barrel_p2p.process.current import current_process

pytestmark = pytest.mark.usefixtures("as_process")


async def stray():
    future = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_soon(future.cancel)
    await future


class Runner(GenServer):
    """Runs the functions that it is given."""

    async def init(self, first=None, last=None):
        self.last = last
        return first and await first()

    async def handle_call(self, request, from_):
        return await request()

    async def handle_cast(self, request):
        return await request()

    handle_info = handle_cast

    async def terminate(self, reason):
        return self.last and await self.last()


def giving(result, *, raises=False):
    async def give():
        if raises:
            raise result
        return result

    return give


async def reason_of(pid):
    monitor(pid)
    return (await receive())[4]


def errors(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.parametrize("where", ["handle_cast", "handle_info", "terminate", "process"])
async def test_a_cancellation_that_escapes_is_a_crash(where, caplog):
    if where == "process":
        pid = spawn(stray)
    elif where == "terminate":
        cast(pid := await Runner.start(last=stray), giving(Stop()))
    else:
        (cast if where == "handle_cast" else send)(pid := await Runner.start(), stray)
    assert (await reason_of(pid))[0][:2] == ("exception", "CancelledError")
    (line,) = errors(caplog)
    assert where in line and "in stray" in caplog.text


async def test_a_cancellation_that_escapes_from_init_fails_the_start():
    with pytest.raises(StartError, match="CancelledError"):
        await Runner.start(stray)


async def test_a_task_group_that_failed_earlier_hides_no_crash(caplog):
    async def fail_in_a_group():
        with pytest.raises(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(giving(OSError(), raises=True)())

    pid = await Runner.start()
    await call(pid, fail_in_a_group)
    with pytest.raises(CallError, match="CancelledError"):
        await call(pid, stray)
    assert len(errors(caplog)) == 1


async def test_the_caller_learns_what_has_failed_in_a_task_group():
    async def fail_in_a_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(giving(OSError("the disk is full"), raises=True)())

    with pytest.raises(CallError, match="OSError: the disk is full"):
        await call(await Runner.start(), fail_in_a_group)


async def test_cancelling_the_task_of_a_busy_server_kills_it_without_a_log(caplog):
    began = asyncio.Event()

    async def work():
        began.set()
        await asyncio.Event().wait()

    cast(pid := await Runner.start(), work)
    await began.wait()
    current_process().runtime.find(pid).task.cancel()
    assert await reason_of(pid) == "killed"
    assert not errors(caplog)


class Done(Stop):
    pass


class Declined(Refused):
    pass


class Wrapped(Reply):
    pass


@pytest.mark.parametrize("raises", [False, True])
async def test_subclasses_of_the_special_results_count_as_these(raises, caplog):
    pid = await Runner.start()
    cast(pid, giving(Declined("no"), raises=raises))
    assert await call(pid, giving(Wrapped(1))) == 1
    assert "refused a message" in caplog.text
    assert await call(pid, giving(Done(reply="bye"), raises=raises)) == "bye"

    cast(pid := await Runner.start(), giving(Done("shutdown"), raises=raises))
    assert await reason_of(pid) == "shutdown"
    assert not errors(caplog)
