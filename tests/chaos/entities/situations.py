"""What happens to the hosts. Each situation begins and ends with three hosts that run and are connected."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import resource
import signal
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final

from chaos.entities.cluster import DATABASE, Cluster, Host, wait_for
from harness.os_process import wait_until_frozen
from harness.waiting import Stuck

LASTS: Final = 18.0  # seconds of a fault: longer than a recovery may take, so that a late one shows
PARTITION: Final = 30.0
SEEDS: Final = 5  # so many seeds in a row begin with different situations, and together with all

Situation = Callable[[Cluster, Random], Awaitable[None]]


async def contact_restarts(cluster: Cluster, rng: Random) -> None:
    host = cluster.hosts[0]
    cluster.phase(f"the contact node {host.name} stops", without=[host])
    await host.stop()
    await asyncio.sleep(rng.uniform(0, 3))
    await _bring_back(cluster, host)


async def all_restart(cluster: Cluster, rng: Random) -> None:
    cluster.phase("all hosts stop", without=cluster.hosts)
    await asyncio.gather(*(host.stop() for host in cluster.hosts))
    first, *others = rng.sample(cluster.hosts, 3)
    await first.start()
    for host in others:
        await asyncio.sleep(5)
        await host.start()
    cluster.phase("all hosts are back, five seconds apart")


async def kill_one(cluster: Cluster, rng: Random) -> None:
    host = rng.choice(cluster.hosts)
    cluster.phase(f"{host.name} is killed", without=[host])
    await host.kill()
    await asyncio.sleep(rng.choice((0, LASTS)))
    await _bring_back(cluster, host)


async def kill_all(cluster: Cluster, rng: Random) -> None:
    cluster.phase("all hosts are killed", without=cluster.hosts)
    await cluster.kill()
    await cluster.start()
    cluster.phase("all hosts are back after a kill")


async def partition(cluster: Cluster, rng: Random) -> None:
    """The database stays within reach of both sides, so both may try to write."""
    alone, *others = rng.sample(cluster.hosts, 3)
    cluster.cut(*((alone.place, other.place) for other in others))
    cluster.phase(f"{alone.name} is cut off from the other hosts", without=[alone])
    await asyncio.sleep(PARTITION)
    cluster.cut()
    cluster.phase("the partition has healed")


async def broken_link(cluster: Cluster, rng: Random) -> None:
    one, other = rng.sample(cluster.hosts, 2)
    cluster.cut((one.place, other.place))
    cluster.phase(f"the link between {one.name} and {other.name} breaks")
    await asyncio.sleep(LASTS)
    cluster.cut()
    cluster.phase("the link is back")


async def replacement(cluster: Cluster, rng: Random) -> None:
    """A rolling update to empty disks. The first new host is the next contact node."""
    old = list(cluster.hosts)
    contact = old[0]
    for host in rng.sample(old, 3):
        new = cluster.add()
        cluster.phase(f"{new.name} joins with an empty disk")
        await new.start(contact=contact)
        await wait_for(new.ready_file.exists, f"{new.name} is ready")
        contact = new if contact in old else contact
        cluster.phase(f"{host.name} stops for good", without=[host])
        await host.stop()
        cluster.hosts.remove(host)
    cluster.phase("all hosts are replaced")


async def full_disk(cluster: Cluster, rng: Random) -> None:
    """A limit on the size of files makes every write of the host fail."""
    host = rng.choice(cluster.hosts)
    soft, hard = resource.prlimit(host.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(host.process.pid, resource.RLIMIT_FSIZE, (0, hard))
    cluster.phase(f"the disk of {host.name} is full")
    await asyncio.sleep(LASTS)
    resource.prlimit(host.process.pid, resource.RLIMIT_FSIZE, (soft, hard))
    cluster.phase("the disk has room")


async def blocked_loop(cluster: Cluster, rng: Random) -> None:
    host = rng.choice(cluster.hosts)
    cluster.phase(f"the event loop of {host.name} is blocked", without=[host])
    await host.tell(f"block {LASTS}")
    cluster.phase("the event loop runs again")


async def frozen_host(cluster: Cluster, rng: Random) -> None:
    host = rng.choice(cluster.hosts)
    host.process.send_signal(signal.SIGSTOP)
    wait_until_frozen(host.process.pid)
    cluster.phase(f"{host.name} is frozen", without=[host])
    await asyncio.sleep(LASTS)
    host.process.send_signal(signal.SIGCONT)
    cluster.phase(f"{host.name} runs again")


async def two_hosts(cluster: Cluster, rng: Random) -> None:
    """A stopped host keeps its vote in the embedded store. So that has no majority until this host is back."""
    stopped, killed = rng.sample(cluster.hosts, 2)
    (survivor,) = (host for host in cluster.hosts if host not in (stopped, killed))
    cluster.phase(f"{stopped.name} stops and leaves two hosts", without=[stopped])
    await stopped.stop()
    await cluster.recover()
    unserved = cluster.hosts if cluster.database is None else [killed]
    cluster.phase(f"{killed.name}, one of two hosts, is killed", without=unserved)
    await killed.kill()
    await asyncio.sleep(LASTS)
    await stopped.start(contact=survivor if killed is cluster.hosts[0] else None)  # A node needs a living contact.
    cluster.phase(f"{stopped.name} is back, and {killed.name} isn't")
    await asyncio.sleep(LASTS)
    await cluster.start()
    cluster.phase("three hosts run again")


async def locked_file(cluster: Cluster, rng: Random) -> None:
    """Another program holds the write lock while the host starts. A running host locks other programs out."""
    host = rng.choice(cluster.hosts)
    cluster.phase(f"{host.name} is killed, and starts on locked files", without=[host])
    await host.kill()
    with contextlib.ExitStack() as stack:
        for file in _files(host):
            other = sqlite3.connect(file, timeout=60, isolation_level=None, check_same_thread=False)
            stack.callback(other.close)
            await asyncio.to_thread(other.execute, "BEGIN IMMEDIATE")
        await host.start()
        await asyncio.sleep(6)
    cluster.phase("the files are free")


async def unreadable_file(cluster: Cluster, rng: Random) -> None:
    host = rng.choice(cluster.hosts)
    cluster.phase(f"{host.name} is killed, and its files are overwritten", without=[host])
    await host.kill()
    for file in _files(host):
        for part in file.parent.glob(f"{file.name}*"):  # with the write-ahead log
            part.write_bytes(rng.randbytes(8192))
    await _bring_back(cluster, host)


async def database_restarts(cluster: Cluster, rng: Random) -> None:
    assert cluster.database is not None
    cluster.phase("the database stops", without=cluster.hosts)
    await asyncio.to_thread(cluster.database.restart)
    cluster.phase("the database has restarted")


async def database_killed(cluster: Cluster, rng: Random) -> None:
    assert cluster.database is not None
    cluster.phase("the database is killed", without=cluster.hosts)
    await asyncio.to_thread(cluster.database.kill)
    await asyncio.sleep(rng.uniform(0, LASTS))
    await asyncio.to_thread(cluster.database.start)
    cluster.phase("the database is back after a kill")


async def database_cut_off(cluster: Cluster, rng: Random) -> None:
    host = rng.choice(cluster.hosts)
    cluster.cut((host.place, DATABASE))
    cluster.phase(f"{host.name} is cut off from the database")
    await asyncio.sleep(LASTS)
    cluster.cut()
    cluster.phase(f"{host.name} reaches the database again")


async def _bring_back(cluster: Cluster, host: Host) -> None:
    await host.start()
    cluster.phase(f"{host.name} is back")


def _files(host: Host) -> list[Path]:
    files = sorted((host.data_dir / "entities").rglob("*.db"))
    if not files:
        raise Stuck(f"{host.name} has no file of states that could be broken")
    return files


_OF_HOSTS: Final = (
    *(contact_restarts, all_restart, kill_one, kill_all, partition, broken_link),
    *(replacement, full_disk, blocked_loop, frozen_host, two_hosts),
)
SITUATIONS: Final[dict[str, tuple[Situation, ...]]] = {
    "embedded": (*_OF_HOSTS, locked_file, unreadable_file),
    "postgres": (*_OF_HOSTS, database_restarts, database_killed, database_cut_off),
}


def draw(seed: int, store: str) -> Iterator[Situation]:
    """Situations without end. The seeds 1 to 5 share out all situations as their first three, and so do 6 to 10."""
    group, turn = divmod(seed - 1, SEEDS)
    every = SITUATIONS[store]
    share = Random(group).sample(every, len(every))[turn::SEEDS]
    rng = Random(f"{seed} {store}")
    yield from share
    yield from (situation for situation in rng.sample(every, len(every)) if situation not in share)
    yield from itertools.chain.from_iterable(rng.sample(every, len(every)) for _ in itertools.count())
