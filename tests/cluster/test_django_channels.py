"""The rules of Channels' specification of layers. Each layer here has a node of its own, as a worker has."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
import threading
from contextlib import AsyncExitStack

import pytest
from asgiref.sync import async_to_sync
from channels.exceptions import ChannelFull, MessageTooLarge
from django.forms.utils import ErrorDict, ErrorList
from django.utils.datastructures import MultiValueDict
from django.utils.safestring import mark_safe

from barrel_p2p import ConfigError, Node
from barrel_p2p.contrib.channels import ChannelLayer
from cluster.node.test_slots import Counter
from harness.async_tests import async_fixture
from harness.waiting import LIMIT, until

pytestmark = pytest.mark.slow

END = {"type": "end"}


@async_fixture
async def layers(tmp_path):
    """Makes layers that know each other. Without ``name``, they are clients of the first one."""
    async with AsyncExitStack() as stack:

        async def make(count=2, *, is_started=True, **options):
            found = {"cookie": "secret", "discovery_dir": tmp_path / "found"}
            if "contact_nodes" not in options:
                found |= {"name": "web-{slot}@127.0.0.1", "slots": 4, "data_dir": tmp_path / "web"}
            made = [ChannelLayer(**found | options) for _ in range(count)]
            for layer in made:
                stack.push_async_callback(layer.close)
            if not is_started:
                return made
            for layer in made:
                await layer.new_channel()
            await until(lambda: all(knows(one, other.token) for one in map(state, made) for other in map(state, made)))
            return made

        yield make


def state(layer):
    return layer._layer._latest


def knows(exchange, token):
    return exchange.node.groups.members(exchange._address(token), scope="barrel_p2p_exchanges")


async def take(layer, channel, count=1):
    return [await asyncio.wait_for(layer.receive(channel), LIMIT) for _ in range(count)]


async def has_nothing(sender, layer, channel):
    """The messages of one sender keep their order, so nothing is still on its way before this one."""
    await sender.send(channel, END)
    return await take(layer, channel) == [END]


async def test_messages_keep_their_values_and_their_order_across_channels_and_groups(layers):
    here, there = await layers()
    channel = await there.new_channel()
    values = {"text": "é", "empty": "", "bytes": b"\xff", "int": -(2**63), "float": 0.1, "more": [{"a": None}, True]}
    await here.send(channel, values | {"tuple": (1, 2), "html": mark_safe("<b>")})
    assert await take(there, channel) == [values | {"tuple": [1, 2], "html": "<b>"}]

    await there.group_add("room", channel)
    message = {}
    for message["number"] in range(60):
        await (here.group_send("room", message) if message["number"] % 3 else here.send(channel, message))
    assert await take(there, channel, 60) == [{"number": number} for number in range(60)]

    large = {"floats": [0.5] * 249_990}
    assert len(json.dumps(large, separators=",:")) <= 1_000_000
    await here.group_send("room", large)
    assert await take(there, channel) == [large]
    for send, to in ((here.send, channel), (here.group_send, "room")):
        with pytest.raises(MessageTooLarge):
            await send(to, {"bytes": bytes(4 << 20)})
        for wrong in ((to, "no dict"), (to, {"object": object()}), ("no name", END), ("n" * 101, END)):
            with pytest.raises(TypeError):
                await send(*wrong)
    await here.send("n" * 100, END)
    assert here.extensions == ["groups", "flush"] and here.group_expiry == 86_400
    assert (here.ChannelFull, here.MessageTooLarge) == (ChannelFull, MessageTooLarge)


async def test_a_full_channel_refuses_a_send_and_misses_the_messages_of_its_groups(layers):
    here, there = await layers(capacity=2, channel_capacity={"big.*": 3, re.compile("tiny"): 1})
    small, big = await there.new_channel(), await there.new_channel("big")
    for channel in (small, big):
        await there.group_add("room", channel)
    for number in range(5):
        await here.group_send("room", {"number": number})
    for sender, channel in ((here, small), (here, big), (there, small)):
        with pytest.raises(ChannelFull):
            await sender.send(channel, END)
    assert await take(there, small, 2) == [{"number": 0}, {"number": 1}] and await has_nothing(here, there, small)
    assert len(await take(there, big, 3)) == 3 and await has_nothing(here, there, big)
    await here.send("tiny", END)
    with pytest.raises(ChannelFull):
        await here.send("tiny", END)


async def test_unread_messages_and_memberships_expire_and_are_forgotten(layers):
    (layer,) = await layers(1, expiry=0.3, group_expiry=0.3, capacity=1)
    channel = await layer.new_channel()
    for member in (channel, "normal"):
        await layer.group_add("room", member)
        await layer.send(member, {"type": "old"})
    exchange = state(layer)
    await until(lambda: not (exchange.inboxes._queues or exchange._memberships() or exchange.normal_members))
    await until(lambda: not exchange._will_sweep)
    exchange.inboxes._expiry = LIMIT
    await layer.group_send("room", {"type": "for nobody"})
    assert await has_nothing(layer, layer, channel) and await has_nothing(layer, layer, "normal")


async def test_any_worker_adds_and_discards_members_and_flushes_all(layers):
    here, there = await layers()
    (other,) = await layers(1, prefix="other")
    members = [(layer, await layer.new_channel()) for layer in (here, there, there)]
    stranger = await other.new_channel()
    await other.group_add("room", stranger)
    for _, channel in members * 2:
        await here.group_add("room", channel)
    await here.group_discard("unknown", members[0][1])
    await here.group_discard("room", members[2][1])
    await there.group_send("room", {"list": []})
    for layer, channel in members[:2]:
        (message,) = await take(layer, channel)
        assert message == {"list": []}
        message["list"].append("each member has a copy")
    assert all([await has_nothing(there, *member) for member in members]) and await has_nothing(other, other, stranger)

    for _, channel in members:
        await here.send(channel, {"type": "before"})
    await here.flush()
    await here.group_send("room", {"type": "after"})
    assert all([await has_nothing(here, *member) for member in members])


async def test_each_message_of_a_normal_channel_waits_for_one_of_its_readers(layers):
    sender, *workers = await layers(3)
    done = []

    async def work(layer):
        while True:
            done.append((await layer.receive("jobs"))["number"])

    for number in range(10):
        await sender.send("jobs", {"number": number})
    readers = [asyncio.create_task(work(layer)) for layer in workers]
    for layer in workers:
        await layer.group_add("all", "jobs")
    for number in range(10, 50):
        await (sender.send("jobs", {"number": number}) if number % 2 else sender.group_send("all", {"number": number}))
    await until(lambda: len(done) >= 50)
    await sender.group_discard("all", "jobs")
    await sender.group_send("all", {"number": -1})
    await sender.send("jobs", {"number": 50})
    await until(lambda: 50 in done)
    assert sorted(done) == list(range(51))
    for reader in readers:
        reader.cancel()


@pytest.mark.parametrize("remove", [lambda layer: layer.group_discard("all", "jobs"), lambda layer: layer.flush()])
async def test_a_removed_channel_stays_out_while_a_worker_that_has_added_it_lags(layers, remove):
    sender, quick, slow = await layers(3)
    for layer in quick, slow:
        await layer.group_add("all", "jobs")
    goes_on = threading.Event()
    state(slow).loop.call_soon_threadsafe(goes_on.wait, LIMIT)
    await remove(sender)
    await sender.group_send("all", {"number": -1})
    goes_on.set()
    await sender.send("jobs", END)
    assert await sender.receive("jobs") == END


async def test_a_cancelled_reader_takes_nothing_and_a_stopped_worker_is_no_error(layers):
    here, there = await layers()
    channel = await there.new_channel()
    reader = asyncio.create_task(there.receive(channel))
    await asyncio.sleep(0)
    state(there).inboxes.put([channel], b"\x80")  # an empty dict, which wakes the reader too late
    reader.cancel()
    assert await take(there, channel) == [{}] and not state(there).inboxes._readers
    await there.close()
    await here.send(channel, END)
    await here.group_add("room", channel)


async def test_blocking_code_of_a_client_sends_with_a_new_event_loop_each_time(layers):
    (web,) = await layers(1)
    (task,) = await layers(1, contact_nodes=["web-0@127.0.0.1"])
    channel = await web.new_channel()

    def view():
        async_to_sync(task.group_add)("room", channel)
        async_to_sync(task.group_send)("room", {"number": 1})
        async_to_sync(task.send)(channel, {"number": 2})
        own = async_to_sync(task.new_channel)()
        async_to_sync(web.send)(own, END)
        assert async_to_sync(task.receive)(own) == END
        async_to_sync(task.group_send)("room", {"number": 3})
        async_to_sync(task.close)()

    await asyncio.to_thread(view)
    assert await take(web, channel, 3) == [{"number": number} for number in (1, 2, 3)]


async def test_a_new_worker_knows_the_others_at_its_first_use(layers):
    """A management command sends once and exits."""
    (web,) = await layers(1, capacity=1)
    full = await web.new_channel()
    await web.send(full, END)

    async def make_the_copy_long(exchange):
        for number in range(1000):
            exchange.node.groups.join(number, exchange._pid)

    await web._layer._run(make_the_copy_long)
    (command,) = await layers(1, is_started=False)
    with pytest.raises(ChannelFull):
        await command.send(full, END)
    assert len(state(command).node.groups.which()) == 1000


async def test_first_uses_share_one_start_although_one_of_them_is_cancelled(layers):
    (layer,) = await layers(1, is_started=False)
    first, *others = [asyncio.create_task(layer.new_channel()) for _ in range(200)]
    await asyncio.sleep(0)
    starters = [thread for thread in threading.enumerate() if thread.name.startswith("barrel_p2p-layer")]
    first.cancel()
    assert len(set(await asyncio.gather(*others))) == 199
    assert len(starters) < 10


def test_a_layer_whose_workers_would_each_be_alone_is_refused():
    with pytest.raises(ConfigError, match="could not find each other"):
        ChannelLayer(cookie="secret")
    with pytest.raises(ConfigError, match="no option 'hosts'"):
        ChannelLayer("web@127.0.0.1", hosts=[])


async def test_a_lone_sender_warns_and_a_dropped_layer_stops_its_node(tmp_path, caplog):
    layer = ChannelLayer("web-{slot}@127.0.0.1", slots=1, cookie="secret", data_dir=tmp_path, discovery_dir=tmp_path)
    for _ in range(2):
        await layer.group_send("room", END)
        await layer.send("jobs", END)
    loop = state(layer).loop
    del layer
    await until(loop.is_closed)
    assert (
        caplog.text.count("finds no other node") == caplog.text.count("2 messages for the channel jobs are lost") == 1
    )


async def test_an_adapter_leaves_the_states_to_the_host_whichever_starts_first(tmp_path):
    name = "web-{slot}@127.0.0.1"
    options = {"slots": 2, "cookie": "secret", "data_dir": tmp_path / "web", "discovery_dir": tmp_path / "found"}
    layer = ChannelLayer(name, **options)
    async with Node(name, **options).lifespan(Counter)(None):
        assert await Counter.ref("visits", timeout=40).add() == 1
    await layer.new_channel()
    assert state(layer).node.name == "web-1@127.0.0.1"
    await layer.close()
    async with Node(name, **options).lifespan(Counter)(None):
        assert await Counter.ref("visits", timeout=40).add() == 2


LATE = """
import asyncio, threading
from barrel_p2p.contrib.channels import ChannelLayer

def send_late():
    threading.main_thread().join()
    asyncio.run(layer.group_send("room", {}))

layer = ChannelLayer("web-{slot}@127.0.0.1", slots=1, cookie="secret")
asyncio.run(layer.new_channel())
threading.Thread(target=send_late).start()
"""


def test_a_send_after_the_end_of_the_main_thread_warns(tmp_path):
    done = subprocess.run([sys.executable, "-c", LATE], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stderr.startswith("a message to room is lost")


async def test_a_reader_in_many_groups_loses_nothing(layers, monkeypatch):
    monkeypatch.setattr("barrel_p2p.contrib.inboxes.STUCK_S", LIMIT)  # for a pause of the machine
    (layer,) = await layers(1)
    channel = await layer.new_channel()
    for number in range(60):
        await layer.group_add(f"room{number}", channel)

    async def read():
        for number in range(1800):
            assert await take(layer, channel) == [{"number": number}]
            await asyncio.sleep(0.001)

    reading = asyncio.create_task(read())
    for number in range(1800):
        await layer.group_send(f"room{number % 60}", {"number": number})
    await reading


@pytest.mark.parametrize("sender", [0, 1])
async def test_concurrent_senders_wait_for_a_reader_too(layers, sender, monkeypatch):
    monkeypatch.setattr("barrel_p2p.contrib.inboxes.STUCK_S", LIMIT)  # for a pause of the machine
    both = await layers(2)
    channel = await both[0].new_channel()
    await both[0].group_add("room", channel)

    async def read():
        numbers = []
        while (message := await both[0].receive(channel)) != END:
            numbers.append(message["number"])
            await asyncio.sleep(0.0005)
        return numbers

    reading = asyncio.create_task(read())
    await asyncio.gather(*(both[sender].group_send("room", {"number": number}) for number in range(2000)))
    await both[sender].send(channel, END)
    assert sorted(await reading) == list(range(2000))


async def test_a_container_arrives_as_its_methods_show_it(layers):
    sender, receiver = await layers()
    channel = await receiver.new_channel()
    errors = ErrorDict(renderer=object())
    errors["amount"] = ErrorList(["Enter a whole number."], renderer=object())
    message = {"type": "refused", "errors": (errors,), "query": MultiValueDict({"page": ["1", "2"]})}
    await sender.send(channel, message)
    assert await take(receiver, channel) == [json.loads(json.dumps(message))]


@pytest.mark.parametrize("plain", [1.5, 7, "text", b"bytes"])
async def test_a_subclass_arrives_as_its_plain_value(layers, plain):
    sender, receiver = await layers()
    channel = await receiver.new_channel()
    conversions = dict.fromkeys(["__str__", "__bytes__", "__int__", "__float__"])
    value = type("Own", (type(plain),), conversions)(plain)
    await sender.send(channel, {"type": "news", "value": value, "keys": {value: [value]}})
    (message,) = await take(receiver, channel)
    assert message == {"type": "news", "value": plain, "keys": {plain: [plain]}}
    assert type(message["value"]) is type(plain)
