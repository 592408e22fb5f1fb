"""A client's copies end with it. So its block raises unless a member has taken its writes."""

import asyncio

import pytest

from barrel_p2p import FlushError, client, sync

pytestmark = pytest.mark.slow


def script_of(cluster, *members):
    return client(**options_of(cluster), contact_nodes=[member.name for member in members])


def options_of(cluster):
    return {name: value for name, value in cluster.options("script").items() if name != "data_dir"}


@pytest.mark.parametrize("closes", [False, True])
async def test_a_member_has_a_whole_bulk_load_after_the_block(cluster, closes):
    member = await cluster.node("shop")
    prices = member.maps.open("prices")
    async with script_of(cluster, member) as script:
        script.maps.open("prices").update(dict.fromkeys(range(10_000), "x" * 1000))
        if closes:
            script.maps.close("prices")
    assert len(prices) == 10_000


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("reason", ["no_holder", "refused"])
async def test_the_block_raises_if_no_member_has_taken_a_write(cluster, reason, closes):
    member = await cluster.node("shop")
    if reason == "refused":
        member.maps.open("prices", validator=lambda price: price > 0)
    with pytest.raises(FlushError, match="prices") as raised:
        async with script_of(cluster, member) as script:
            script.maps.open("prices")["tea"] = -1
            if closes:
                script.maps.close("prices")
    assert raised.value.reason == reason


async def test_the_block_raises_nothing_for_reads_and_flushed_writes_although_the_member_has_gone(cluster):
    member = await cluster.node("shop")
    async with script_of(cluster, member) as script:
        member.maps.open("prices")
        await script.maps.aopen("unused")
        prices = await script.maps.aopen("prices")
        prices["tea"] = 3
        await prices.flush()
        await member.stop()


async def test_the_error_of_the_block_is_not_hidden(cluster):
    with pytest.raises(ZeroDivisionError):
        async with script_of(cluster) as script:
            script.maps.open("prices")["tea"] = 3
            raise ZeroDivisionError


async def test_a_blocking_client_raises_too(cluster):
    async def write(script):
        script.node.maps.open("prices")["tea"] = 3

    def program():
        with sync.client(**options_of(cluster)) as script:
            script.run(write(script))

    with pytest.raises(FlushError):
        await asyncio.to_thread(program)
