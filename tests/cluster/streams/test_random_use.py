"""Both ends of a real stream read, write, cancel and close at random. ``TEST_SEEDS=2000`` runs more programs."""

import asyncio
from random import Random

import pytest

from barrel_p2p import StreamClosed, StreamError, _native, receive, self_pid
from barrel_p2p.net import quic_connection
from barrel_p2p.net.quic_stream import ByteStream
from harness.cluster import new_cluster
from harness.samples import seeds
from harness.waiting import until

pytestmark = pytest.mark.slow

MiB = 1 << 20
CONTENT = Random(0).randbytes(MiB + 13) * 24
SEEDS = seeds(80, first=1)


class End:
    """A random program within ``async with``. It writes the bytes of ``CONTENT`` in their order.

    A patient program then closes, and reads to the end. Any other one may also stop or reset, and just leaves.
    """

    def __init__(self, rng, is_patient):
        self.rng, self.is_patient = rng, is_patient
        self.written = self.got = 0
        self.saw_end = self.has_reset = self.missed_a_write = False
        self.saw_loss = False
        self.error = None

    async def run(self, stream):
        self.stream = stream
        steps = [self.read, self.read_exactly, self.write] * 4 + [self.read_all, self.flood, stream.close]
        steps += [] if self.is_patient else [self.stop, self.reset]
        try:
            async with stream:
                for step in self.rng.choices(steps, k=self.rng.randrange(10)):
                    await self.attempt(step)
                if self.is_patient:
                    await asyncio.gather(stream.close(), self.read_all())
        except StreamError as error:
            self.error = error

    async def attempt(self, step):
        try:
            async with asyncio.timeout(self.rng.choice([0, 0.001, 0.01, 0.05])):
                await step()
        except (TimeoutError, StreamClosed):
            pass
        except StreamError:
            self.saw_loss = True

    def size(self):
        return self.rng.randint(1, self.rng.choice([3, 2000, MiB]))

    def took(self, data, *, is_end):
        is_next = CONTENT.startswith(data, self.got)
        assert is_next, "bytes were lost or repeated"
        self.got += len(data)
        self.saw_end |= is_end

    async def read(self):
        data = await self.stream.read(self.size())
        self.took(data, is_end=not data)

    async def read_exactly(self):
        try:
            self.took(await self.stream.readexactly(self.size()), is_end=False)
        except asyncio.IncompleteReadError as error:
            self.took(error.partial, is_end=True)

    async def read_all(self):
        self.took(await self.stream.read(), is_end=True)

    async def write(self, size=None):
        data = CONTENT[self.written : self.written + (size or self.size())]
        try:
            await self.stream.write(self.rng.choice([bytes, bytearray])(data))
        except StreamError as error:
            self.missed_a_write |= not isinstance(error, StreamClosed)
            raise
        self.written += len(data)

    async def flood(self):
        for _ in range(11):  # more than the window and the queue
            await self.write(MiB)

    async def stop(self):
        self.stream.stop()

    async def reset(self):
        self.has_reset = True
        self.stream.reset(self.rng.randrange(2))


def check(sender, receiver, acknowledged):
    assert receiver.got <= sender.written, "a cancelled write has sent bytes"
    if receiver.saw_end:
        assert receiver.got == sender.written
    if sender.is_patient and receiver.is_patient:
        assert sender.error is None and receiver.saw_end
    if sender.saw_loss and not sender.is_patient:
        assert sender.error is None, "the end of the block has raised a loss again"
    if sender.error is None and not (sender.has_reset or sender.saw_loss):
        # The node may have bytes that its program never asks for.
        assert receiver.stream._bytes._received == sender.written or sender.stream._bytes in acknowledged
        assert receiver.saw_end or not receiver.is_patient or receiver.error is not None
    is_disturbed = sender.missed_a_write or sender.has_reset or receiver.has_reset
    if receiver.got == sender.written and not is_disturbed:
        assert sender.error is None, "a complete upload has raised"


@pytest.mark.timeout(120 + len(SEEDS))
@pytest.mark.parametrize("is_local", [False, True], ids=["two nodes", "one node"])
async def test_random_programs_get_the_guarantees(tmp_path, monkeypatch, is_local):
    acknowledged = []  # by QUIC, with their end
    note_finish = ByteStream.end_acknowledged

    def finished(stream):
        acknowledged.append(stream)
        note_finish(stream)

    monkeypatch.setattr(ByteStream, "end_acknowledged", finished)
    monkeypatch.setitem(quic_connection.REPORTS, _native.STREAM_FINISHED, quic_connection._to_stream(finished))
    async with new_cluster(tmp_path, limit=100 + len(SEEDS)) as cluster:
        alice, bob = await cluster.node("alice"), await cluster.node("bob")
        await alice.connect(bob.name)
        opener = bob if is_local else alice
        bob.streams.register_acceptor("random", self_pid())
        for seed in SEEDS[: len(SEEDS) // 2] if is_local else SEEDS:
            print("seed", seed)
            near, far = (End(Random(f"{seed} {bit}"), is_patient=bool(seed & bit)) for bit in (1, 2))
            running = asyncio.create_task(near.run(await opener.streams.open("random", bob.name)))
            _, accepted, _, _ = await receive()
            await asyncio.gather(running, far.run(accepted))
            check(near, far, acknowledged)
            check(far, near, acknowledged)
            acknowledged.clear()
            await until(lambda: not alice.path_stats(bob.name).streams and not bob.path_stats(alice.name).streams)
        await until(lambda: not alice.streams._open and not bob.streams._open)
