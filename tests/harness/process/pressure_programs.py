"""Draws the programs of ``pressure.py``, and simplifies them."""

from dataclasses import dataclass, fields, replace
from random import Random
from typing import NamedTuple

MB = 1_000_000
AMPLE_S = 300
CALLS = ("put", "get", "get_later", "get_batched", "forward", "stream")
ONE_WAY = ("cast", "send", "topic", "push", "cast_and_call")


def brief(record):
    """The source text of a dataclass, without its defaults."""
    values = {field: getattr(record, field.name) for field in fields(record)}
    changed = [f"{field.name}={value!r}" for field, value in values.items() if value != field.default]
    return f"{type(record).__name__}({', '.join(changed)})"


@dataclass(frozen=True)
class Job:
    """``count`` operations from ``source`` to ``target``."""

    verb: str = ""
    source: int = -1
    target: int = -1
    size: int = 0
    count: int = 1
    way: str = "pid"  # or name, registry, pool, entity, rpc
    caller: str = "block"  # or spawned, or none: tasks outside of any process, as in a web handler
    at_once: bool = True
    mixed: bool = False  # Every third value is short.
    timeout: float = AMPLE_S
    start: float = 0.0
    probe: str = ""  # The way of short calls beside the job.

    __repr__ = brief


class Pause(NamedTuple):
    kind: str  # block or freeze
    node: int
    start: float
    seconds: float


class Stop(NamedTuple):
    node: int
    start: float


@dataclass(frozen=True)
class Program:
    jobs: tuple = ()
    rate: float = 12.5 * MB  # of the links among the nodes 0 to 2
    pause: Pause | None = None
    stop: Stop | None = None
    ticks: bool = False  # Each server has a timer.
    hard_limit: int = 256 << 20

    __repr__ = brief


def generate(seed):
    rng = Random(seed)
    jobs = tuple(draw_job(rng) for _ in range(rng.randint(2, 4)))
    program = Program(jobs, rate=rng.choice([125, 12.5, 12.5, 12.5, 6]) * MB, ticks=rng.random() < 0.3)
    trouble = rng.choice(["", "", "block", "block", "freeze", "stop", "limit"])
    if trouble in ("block", "freeze"):
        return with_pause(program, trouble, rng)
    if trouble == "stop":
        return with_stop(program, rng)
    if trouble == "limit":
        return replace(program, hard_limit=32 << 20)
    return program


def draw_job(rng):
    verb = rng.choice(CALLS * 2 + ONE_WAY)
    is_call = verb in CALLS
    source, target = rng.sample(range(3), 2)
    size = rng.choice([200, 100_000, 300_000, MB, MB, 4 * MB, 4 * MB, 4 * MB])
    return Job(
        verb,
        source,
        target,
        size,
        count=max(2, min(80, int(rng.uniform(8, 64) * MB / size))),
        probe=rng.choice(["", "pid", "registry", "pool", "entity", "rpc"]) if is_call else "",
        timeout=rng.choice([AMPLE_S, AMPLE_S, 5, 2]) if is_call else AMPLE_S,
        way=rng.choice(["pid", "name", "registry", "pool", "entity"] + ["rpc"] * (verb in ("put", "get"))),
        caller=rng.choice(["block", "spawned"] + ["none"] * is_call),
        at_once=rng.random() < 0.85,
        mixed=rng.random() < 0.3,
        start=rng.choice([0, 0, 0.2, 1]),
    )


def with_pause(program, kind, rng):
    first, *others = program.jobs
    seconds = rng.choice([1, 8, 8] if kind == "block" else [1, 4])
    node = rng.choice([first.source, first.target])
    if seconds == 8 and node == first.target:
        hasty_upload = replace(first, verb="put", timeout=2, start=0.2)
        return replace(program, jobs=(hasty_upload, *others), pause=Pause(kind, node, 0.1, seconds))
    start = first.start + rng.choice([0.002, 0.02, 0.5])
    return replace(program, pause=Pause(kind, node, start, seconds))


def with_stop(program, rng):
    first, *others = program.jobs
    download = replace(first, verb="get" if first.way == "rpc" else "get_later", timeout=AMPLE_S)
    surviving = [job for job in others if job.source != first.target]
    stop = Stop(first.target, first.start + rng.choice([0.1, 0.5]))
    return replace(program, jobs=(download, *surviving), rate=rng.choice([4, 2]) * MB, stop=stop)


def simpler(program):
    """Yield programs with one job less, one field at its default, or half as many operations."""
    jobs = program.jobs
    if len(jobs) > 1:
        for at in range(len(jobs)):
            yield replace(program, jobs=jobs[:at] + jobs[at + 1 :])
    for field in fields(program)[1:]:
        yield replace(program, **{field.name: field.default})
    for at, job in enumerate(jobs):
        smaller = [replace(job, **{field.name: field.default}) for field in fields(job)[5:]]
        smaller.append(replace(job, count=job.count // 2 or 1))
        for each in smaller:
            yield replace(program, jobs=(*jobs[:at], each, *jobs[at + 1 :]))
