"""``offload``: blocking and CPU-bound code in other OS processes, so that the event loop stays free."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, TypeVar

from barrel_p2p.process.current import HasRuntime, runtime_of

Result = TypeVar("Result")


async def offload(function: Callable[..., Result], /, *args: Any, node: HasRuntime | None = None) -> Result:
    """Run ``function(*args)`` in another OS process, and wait for its result.

    >>> thumbnail = await offload(resize, image, 200)

    The event loop stays free meanwhile. Each node has as many workers as it may use processor cores, or as its option
    ``offload_workers`` says. Further jobs wait for a free worker. If the caller is cancelled, or its process gets an
    exit signal, the worker of its job is killed. On Unix, so are the programs that the worker has started.

    Don't use this for a function that takes less than some milliseconds, because sending it costs a part of one. For
    code that only waits and shares objects with the program, use ``asyncio.to_thread``.

    Args:
        function: a function at the top level of a module. It must not be async. ``functools.partial`` adds named
            arguments. Function, arguments and result are pickled. If cloudpickle is installed, the function can also be
            a lambda, or be defined in a notebook or at a prompt.
        node: the ``Node`` whose workers to use. Only code outside of any process needs it.

    Raises:
        Exception: what the function raises. A note on it shows the traceback in the worker.
        WorkerDied: the worker died, for instance of too little memory.
        TypeError: the function, an argument or the result can't be pickled.
        RuntimeError: this OS process may start no more threads.
    """
    if inspect.iscoroutinefunction(function) or not callable(function):
        raise TypeError(f"offload needs a plain function, not {function!r}")
    from barrel_p2p.process.workers import Job, Workers  # with multiprocessing, which takes a tenth of a start

    runtime = runtime_of(node)
    if runtime.workers is None:
        runtime.workers = Workers(runtime.worker_count)
    job = Job(runtime.workers, function, args)
    variables = runtime.fresh_variables()  # pickling runs the program's code
    work = partial(variables.run, job.run)
    try:
        # A new thread of the pool must not inherit this caller's variables, and keep them alive. The future gets no
        # name, because its exception would then be in a cycle with this frame.
        result: Result = await asyncio.wrap_future(Context().run(runtime.workers.threads.submit, work))
        return result
    except asyncio.CancelledError:
        job.cancel()
        raise
