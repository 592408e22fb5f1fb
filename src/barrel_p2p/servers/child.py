"""The children of a supervisor: their specifications and their current processes."""

from __future__ import annotations

import inspect
import logging
from dataclasses import dataclass
from math import isfinite
from types import MethodType
from typing import Any, Final, Literal, get_args

from msgspec import Struct

from barrel_p2p.errors import ConfigError, ExitReason, NameTaken, StartError
from barrel_p2p.process.api import exit, unlink
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.current import current_process
from barrel_p2p.process.lineage import Lineage
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import KILL, is_orderly, reason_of
from barrel_p2p.process.spawning import spawn_link
from barrel_p2p.process.steps import is_unwinding
from barrel_p2p.process.timers import Timer
from barrel_p2p.term.types import Atom, Pid

logger = logging.getLogger("barrel_p2p.process")

Restart = Literal["permanent", "transient", "temporary"]
RESTARTS: Final = get_args(Restart)
SLOW_START_S: Final = 5.0  # the default timeout of a call


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """How a supervisor starts, restarts and ends one child.

    >>> ChildSpec("counter", (Counter, (10,)))
    >>> ChildSpec("ticker", (tick_for_ever, (0.5,)), restart="transient", shutdown="brutal_kill")
    >>> ChildSpec("poll", poll_database, max_backoff=30)

    Args:
        id: identifies the child in its supervisor. Any hashable term.
        start: ``(what, arguments)``, or only ``what`` if there are no arguments. ``what`` is one of three. A
            ``GenServer`` or ``Supervisor`` class is started by its ``start_link``. A class method such as
            ``Counter.start_link`` must return the pid of a process that is linked to the caller. An async function runs
            as a linked process. So does the method of an object, if you wrap it in ``functools.partial``.
        name: the name to register the child as, such as ``"till"`` or ``via("pool", "thumbnails")``.
        restart: ``permanent`` (always restart), ``transient`` (restart after an abnormal end) or ``temporary`` (never).
        shutdown: seconds that the child has to end after ``exit(pid, "shutdown")``. Then it is killed.
            ``"brutal_kill"`` kills it at once, ``"infinity"`` never. The defaults are OTP's: 5.0 for a worker,
            ``"infinity"`` for a supervisor.
        type: ``worker`` or ``supervisor`` (default: derived from the class).
        significant: whether the end of the child counts for ``auto_shutdown`` of its supervisor. A permanent child
            can't be significant.
        max_backoff: the longest pause before a restart, in seconds. The pause doubles from 0.1 s, and starts afresh
            once the child has run for this long. These restarts don't count towards ``intensity``, so the supervisor
            outlasts an outage of what the child needs. By default a child restarts at once.

    Raises:
        ConfigError: an argument makes no sense.
    """

    id: Any
    """Identifies the child in its supervisor. It can be any hashable term."""
    start: Any
    """``(what, arguments)``, or only ``what``: a server or supervisor class, its ``start_link``, or an async
    function."""
    name: Any = None
    """The name to register the child as, such as ``"till"`` or ``via("pool", "thumbnails")``."""
    restart: Restart = "permanent"
    """When to restart the child: ``permanent`` (always), ``transient`` (after an abnormal end) or ``temporary``
    (never)."""
    shutdown: float | str | None = None
    """Seconds that the child has to end before it is killed, or ``"brutal_kill"`` or ``"infinity"``. The default is 5.0
    for a worker, and ``"infinity"`` for a supervisor."""
    type: str | None = None
    """``worker`` or ``supervisor``. By default, it is derived from the class."""
    significant: bool = False
    """Whether the end of the child counts for ``auto_shutdown`` of its supervisor."""
    max_backoff: float | None = None
    """The longest pause before a restart, in seconds. None: the child restarts at once."""

    def __post_init__(self) -> None:
        function, args = self.start if isinstance(self.start, tuple) and len(self.start) == 2 else (self.start, ())
        if not callable(function):
            raise ConfigError(f"child {self.id!r}: {function!r} can't be started: give a class or an async function")
        if inspect.isclass(function) and not hasattr(function, "start_link"):
            raise ConfigError(
                f"child {self.id!r}: {function!r} has no start_link: give a GenServer or Supervisor class"
            )
        if not isinstance(args, (tuple, list)):
            raise ConfigError(f"child {self.id!r}: the arguments of its start must be a tuple, not {args!r}")
        object.__setattr__(self, "start", (function, tuple(args)))
        kind = self.type or ("supervisor" if getattr(function, "is_supervisor", False) else "worker")
        shutdown = self.shutdown
        if shutdown is None:
            shutdown = "infinity" if kind == "supervisor" else 5.0
        object.__setattr__(self, "type", kind)
        object.__setattr__(self, "shutdown", shutdown)
        if self.restart not in RESTARTS:
            raise ConfigError(f"child {self.id!r}: restart must be one of {RESTARTS}, not {self.restart!r}")
        if kind not in ("worker", "supervisor"):
            raise ConfigError(f"child {self.id!r}: type must be worker or supervisor, not {kind!r}")
        if isinstance(shutdown, str) and shutdown not in ("brutal_kill", "infinity"):
            raise ConfigError(f"child {self.id!r}: shutdown must be seconds, brutal_kill or infinity")
        if self.significant and self.restart == "permanent":
            raise ConfigError(f"child {self.id!r}: a permanent child never ends for good, so it can't be significant")
        if self.max_backoff is not None and not _is_duration(self.max_backoff):
            raise ConfigError(f"child {self.id!r}: max_backoff must be seconds above 0, not {self.max_backoff!r}")
        if isinstance(self.name, ServerName):
            self.name._start_meta()  # It refuses the address of a caller.

    @property
    def modules(self) -> list[Any]:
        """The modules of the child in ``which_children``."""
        function = self.start[0]
        owner = function if inspect.isclass(function) else getattr(function, "__self__", function)
        return [Atom(getattr(owner, "__name__", type(owner).__name__))]

    def as_map(self) -> dict[Atom, Any]:
        """The specification as ``supervisor:get_childspec`` returns it."""
        function, args = self.start
        owner = function if inspect.isclass(function) else getattr(function, "__self__", None)
        module = getattr(owner, "__name__", None) or getattr(function, "__module__", None) or "undefined"
        name = "start_link" if inspect.isclass(function) else getattr(function, "__name__", "undefined")
        return {
            Atom("id"): self.id,
            Atom("start"): (Atom(module), Atom(name), list(args)),
            Atom("restart"): Atom(self.restart),
            Atom("significant"): self.significant,
            Atom("shutdown"): self._shutdown_term(),
            Atom("type"): Atom(str(self.type)),
            Atom("modules"): self.modules,
        }

    def _shutdown_term(self) -> Atom | int:
        if isinstance(self.shutdown, str):
            return Atom(self.shutdown)
        if isinstance(self.shutdown, (int, float)) and isfinite(self.shutdown):
            return round(self.shutdown * 1000)
        return Atom("infinity")

    async def launch(self) -> Pid:
        """Start the child, linked with the current process.

        Raises:
            StartError: the child didn't start, for ``reason``.
        """
        function, args = self.start
        options = {} if self.name is None else {"name": self.name}
        limits = current_process().runtime.start_limits
        try:
            if inspect.isclass(function):
                async with limits.limited():
                    pid = await function.start_link(*args, **options)  # type: ignore[attr-defined]
            elif inspect.ismethod(function):
                async with limits.limited():
                    pid = await _call_start_method(function, args, options)
            elif isinstance(self.name, ServerName):
                pid = spawn_link(function, *args)
                async with limits.limited():
                    await _register(pid, self.name)
            else:
                pid = spawn_link(function, *args, **options)
        except StartError:
            raise
        except BaseException as error:
            if is_unwinding(error, current_process()):
                raise
            reason = error.reason if isinstance(error, ExitReason) else reason_of(error)
            raise StartError(reason, f"child {self.id!r} did not start: {error!r}") from error
        if not isinstance(pid, Pid):
            raise StartError((Atom("bad_return"), pid), f"child {self.id!r}: its start returned {pid!r}, not a pid")
        return pid


def _is_duration(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and isfinite(value) and value > 0


async def _call_start_method(method: MethodType, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """The method of an object is easily taken for the child's own code, so a slow start gets a warning."""
    if inspect.isclass(method.__self__):
        return await method(*args, **options)
    process = current_process()
    text = (
        "supervisor %s waits for the method %s to return the pid of a child. To run a method as the child itself, "
        "wrap it in functools.partial"
    )
    name = getattr(method, "__qualname__", method)
    warning = process.runtime.loop.call_later(SLOW_START_S, logger.warning, text, process, name)
    try:
        return await method(*args, **options)
    finally:
        warning.cancel()


async def _register(pid: Pid, name: ServerName) -> None:
    """Give a function child its name in a registry before its first step, or else end the child."""
    runtime = current_process().runtime
    until_named = Gate()
    runtime.processes[pid.id].suspend(until_named)
    try:
        if not await name.register(runtime, pid):
            raise NameTaken(f"can't register {name!r}: the name is in use")
    except BaseException:
        unlink(pid)
        exit(pid, KILL)
        raise
    until_named.open()


class Child(Struct):
    """A child and its process.

    Attributes:
        restarting: It waits for another try, or for the end of a pause: its own, or that of a sibling.
        started_at: The time of its last start, until that run ends.
        last_pause: The seconds of its last pause.
        pause: The timer that ends its own pause.
        first_pid: The pid that ``DynamicSupervisor.start_child`` has returned.
    """

    spec: ChildSpec
    lineage: Lineage
    pid: Pid | None = None
    restarting: bool = False
    started_at: float | None = None
    last_pause: float = 0.0
    pause: Timer | None = None
    first_pid: Pid | None = None

    @property
    def is_due(self) -> bool:
        """Whether its pause is over. The message of an earlier pause may arrive during a later one."""
        return self.pause is not None and self.pause.has_fired

    def end_run(self, now: float) -> None:
        """Its process is gone. After a long run the pauses start afresh, whatever has ended that run."""
        longest = self.spec.max_backoff
        if longest is not None and self.started_at is not None and now - self.started_at >= longest:
            self.last_pause = 0.0
        self.pid = None
        self.started_at = None

    def end_pause(self) -> None:
        if self.pause is not None:
            self.pause.cancel()
            self.pause = None

    def entry(self) -> Any:
        """The entry in ``which_children``: ``{Id, Child, Type, Modules}``."""
        state: Any = self.pid if self.pid is not None else Atom("restarting" if self.restarting else "undefined")
        return (self.spec.id, state, Atom(str(self.spec.type)), self.spec.modules)

    def wants_restart(self, reason: Any) -> bool:
        """Whether the child must be restarted after it ended with ``reason``."""
        return self.spec.restart == "permanent" or (self.spec.restart == "transient" and not is_orderly(reason))
