"""Long binaries take ways of their own through the encoder and the deframer."""

import asyncio
import random

import pytest

from barrel_p2p import GenServer, method

pytestmark = [pytest.mark.usefixtures("carrier"), pytest.mark.slow_path]


def messages(data):
    rows = [{"name": "tea", "sold": False}] * 200  # They make the message compact.
    return [data, [rows, data, rows], (data, data), [data, [0.5] * 5000], {"a": data, b"b": None}]


class Mirror(GenServer):
    @method
    async def echo(self, message):
        return message

    @method(concurrent=True)
    async def reuse(self, data, number):
        buffer = bytearray(data)
        asyncio.get_running_loop().call_soon(buffer.reverse)
        return messages(buffer)[number]


async def test_a_buffer_arrives_as_it_was_when_it_was_sent_or_returned(cluster):
    alice, bob = await cluster.neighbours("alice", "bob")
    mirror = Mirror.at(await Mirror.start(node=bob), alice, timeout=None)
    for size in (100, 32_768, 300_000):
        data = random.Random(size).randbytes(size)
        for number, expected in enumerate(messages(data)):
            assert await mirror.echo(messages(memoryview(data))[number]) == expected
            assert await mirror.reuse(data, number) == expected
