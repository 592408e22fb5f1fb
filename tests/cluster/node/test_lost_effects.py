"""A program whose messages or writes are lost doesn't end like one that has succeeded."""

import asyncio
import logging

import pytest

from barrel_p2p import FlushError, Node, NotConnected, client


@pytest.mark.slow
async def test_a_node_with_a_mistyped_contact_raises_at_the_end_of_its_block(cluster):
    with pytest.raises(NotConnected, match=r"never joined.*chta@127\.0\.0\.1.*contact_nodes"):
        async with astray(cluster) as script:
            await script.pubsub.publish("news", "hello")


def astray(cluster):
    options = cluster.options("script", contact_nodes=["chta@127.0.0.1"], peers={"chta@127.0.0.1": ("127.0.0.1", 9)})
    return Node("script@127.0.0.1", **options)


@pytest.mark.slow
async def test_stop_raises_once_what_the_end_of_a_block_raises(cluster):
    script = astray(cluster)
    await script.start()
    script.maps.open("bans")["eve"] = True
    await script.reminders.remind_after("later", 60)
    with pytest.raises(NotConnected, match="map bans"):
        await script.stop()
    await script.stop()


@pytest.mark.slow
async def test_stop_hides_no_error_that_is_under_way(cluster):
    script = astray(cluster)
    await script.start()
    with pytest.raises(KeyError):
        try:
            await script.reminders.remind_after("later", 60)
            raise KeyError("tea")
        finally:
            await script.stop()


@pytest.mark.slow
async def test_the_stop_of_another_task_takes_no_error_away_from_the_block(cluster):
    with pytest.raises(NotConnected, match="reminders"):
        async with astray(cluster) as script:
            await script.reminders.remind_after("later", 60)
            stopping = asyncio.create_task(script.stop())
            await asyncio.wait([stopping])
    assert isinstance(stopping.exception(), NotConnected)


async def test_the_stop_of_a_client_raises_once_for_its_lost_write():
    script = client(discovery_dir=None)
    await script.start()
    script.maps.open("orders")["tea"] = 3
    with pytest.raises(FlushError, match="may be lost"):
        await script.stop()
    await script.stop()


async def test_stop_raises_also_if_the_whole_run_handles_another_error():
    try:
        raise KeyError("tea")
    except KeyError:
        script = client(discovery_dir=None)
        await script.start()
        script.maps.open("orders")["tea"] = 3
        with pytest.raises(FlushError, match="may be lost"):
            await script.stop()


async def test_nodes_that_share_a_map_and_stop_in_turn_log_no_warning(cluster, caplog):
    alice, bob = await cluster.neighbours("alice", "bob")
    (await alice.maps.aopen("settings"))["model"] = "v2"
    assert await anext((await bob.maps.aopen("settings")).watch("model")) == "v2"
    await bob.stop()
    await alice.stop()
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []
