from __future__ import annotations

import asyncio
import time
from collections import Counter

import pytest

from guarantees import program
from guarantees.hosts import comes_to_hold, each, together, until
from guarantees.program import hear_reminders, remind_all
from guarantees.promises import holds, promise
from harness.names import STATES, many
from harness.waiting import within

pytestmark = pytest.mark.slow

KEYS = many(51)


def fired(*hosts):
    return Counter(key for host in hosts for key in host.firsts("reminder"))


async def all_fire(hosts, keys):
    await until(lambda: fired(*hosts).keys() >= set(keys), 60)


@promise("reminders", "exactly-once", "concurrent-writers")
@promise("from-erlang", "no-listener", "unfinished-work")
@pytest.mark.machines(4)
async def test_each_reminder_fires_once_while_a_node_joins(site):
    *listeners, deaf = hosts = await site.cluster(3)
    overdue, contested, replaced, cancelled, later = ([(use, key) for key in KEYS[:17]] for use in "abcde")
    await deaf.do(remind_all, overdue, 0, STATES["history"])
    await asyncio.gather(*(host.do(remind_all, contested, 8, host.name) for host in listeners))
    for key, other in zip(replaced, cancelled, strict=True):
        await hosts[0].do(remind_all, [key, other], 8, "old")
        await hosts[1].do(remind_all, [key], 8, "new")
        await hosts[2].do("reminders.cancel", other)
    await asyncio.sleep(6)  # a new cluster waits five seconds before it fires anything
    await each(listeners, hear_reminders)
    await all_fire(listeners, [*overdue, *contested, *replaced])
    payloads = {key: payload for host in listeners for key, payload, _ in host.heard["reminder"]}
    assert all(payloads[key] == STATES["history"] for key in overdue)
    assert all(payloads[key] == "new" for key in replaced)

    for number, key in enumerate(later):
        await deaf.do(remind_all, [key], 0.2 * number)
    listeners.append(await site.start(3, hear_reminders))
    await all_fire(listeners, later)
    await together([*listeners, deaf])
    await deaf.do(remind_all, KEYS, 0)  # every owner has had its turn when these have fired
    await all_fire(listeners, KEYS)
    assert fired(*listeners) == Counter([*overdue, *contested, *replaced, *later, *KEYS])
    for key, owner in zip(KEYS, await deaf.do(program.places, KEYS), strict=True):
        assert owner == deaf.name or key in fired(*(host for host in listeners if host.name == owner))


@promise("reminders", "at-least-once", "lateness")
@promise("from-erlang", "no-listener")
@pytest.mark.machines(3)
async def test_reminders_outlive_their_owner_and_then_the_whole_cluster(site):
    *survivors, writer = await site.cluster(3)
    await each(survivors, hear_reminders)
    await writer.do(remind_all, ["the cluster has settled"], 0)
    await all_fire(survivors, ["the cluster has settled"])
    await writer.do(remind_all, KEYS, 3)
    async with asyncio.timeout(60):  # Broadcasts have no order, so a later reminder can't show that these have arrived.
        while not {*await survivors[0].do(program.stored_reminders), *fired(*survivors)} >= set(KEYS):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    await writer.kill()
    await all_fire(survivors, KEYS)

    after = [("after the restart", key) for key in KEYS]
    await survivors[0].do(remind_all, after, 6, STATES["record"])
    await asyncio.gather(*(host.kill() for host in survivors))
    hosts = await site.cluster(2)
    await hosts[1].do(hear_reminders)
    await all_fire([*survivors, *hosts], after)


@promise("reminders", "at-least-once", "lateness")
async def test_the_only_node_that_has_a_reminder_is_killed_and_comes_back_alone(site):
    writer = await site.start(1)
    await writer.do(remind_all, KEYS, 1, STATES["blob"])
    await writer.kill()
    restarted = time.monotonic()
    again = await site.start(1, hear_reminders)
    await until(lambda: fired(again), 70)
    assert time.monotonic() - restarted > 29
    await all_fire([again], KEYS)
    assert all(payload == STATES["blob"] for _, payload, _ in again.heard["reminder"])


@promise("reminders", "concurrent-writers", "lateness")
async def test_clocks_decide_who_wins_and_when_a_reminder_is_due(site):
    slow, fast = hosts = [await site.start(0, hear_reminders), await site.start(1, hear_reminders, ahead_s=50)]
    await together(hosts)
    owners = dict(zip(KEYS, await slow.do(program.places, KEYS), strict=True))
    early = [key for key in KEYS if owners[key] == fast.name]

    site.split([slow], [fast])  # for a moment, so that neither hears of the other's write first
    await fast.do("reminders.remind", early[0], time.time() + 57, "of the fast clock")
    await slow.do("reminders.remind", early[0], time.time() + 57, "of the slow clock")
    site.heal()
    await slow.do(remind_all, [key for key in KEYS if key != early[0]], 50)
    await all_fire([fast], early)
    assert not fired(slow) and fired(fast) == Counter(early)
    assert (early[0], "of the fast clock") in [details[:2] for details in fast.heard["reminder"]]


@promise("from-erlang", "unfinished-work", "unread")
async def test_the_documented_recipe_finishes_all_work_across_a_graceful_stop(site):
    staying, stopped = await site.cluster(2)
    await stopped.do(program.work_on_reminders, stuck=True)
    await staying.do(program.work_on_reminders, stuck=False)
    await staying.do(remind_all, KEYS, 1)
    await until(lambda: stopped.heard["working"] and staying.heard["done"])
    await asyncio.sleep(1)  # all are due by now
    await stopped.stop()
    await comes_to_hold(lambda: set(staying.firsts("done")) == set(KEYS), 10, "some jobs were never done")


@promise("reminders", "exactly-once", "concurrent-writers", "no-old-reminders")
@pytest.mark.machines(3)
async def test_a_seed_that_was_stopped_repeats_nothing(site):
    seed = await site.start(0, contact_nodes=[])
    others = [await site.start(machine) for machine in (1, 2)]
    await together([seed, *others])
    await seed.do(remind_all, KEYS, 1)
    await seed.stop()
    for key in KEYS[::2]:
        await others[0].do("reminders.cancel", key)
    await others[0].do(hear_reminders)
    await all_fire(others, KEYS[1::2])

    # After a longer absence, the others have given up dialling the seed. The switch saves the wait for that.
    for host in others:
        site.switch.lose(host.machine, to=[0])
    seed = await site.start(0, hear_reminders, contact_nodes=[])
    await within(20, lambda: fired(seed))
    holds(not fired(seed), f"{len(fired(seed))} reminders that were done or cancelled have fired")
