"""The functions that other nodes may run here: none, until ``export`` names them.

The table maps (module, function) to a Python callable. A peer's request never causes a look-up in ``sys.modules``.

An ``Outcome`` tells the caller, in Erlang's classes, how a function ended. A function that returns is a ``return``.
``Exit`` and failed calls are an ``exit``. A ``RemoteError`` that passes through keeps its class, which is also how
Python code throws. Any other exception is an ``error`` with its stack.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

from barrel_p2p.errors import ConfigError, Exit, ExitReason, RemoteError
from barrel_p2p.process.crash_context import take_crash_context
from barrel_p2p.process.current import current_process
from barrel_p2p.process.installers import Installers, record_export
from barrel_p2p.process.middleware import CallInfo, is_of_library, run_within
from barrel_p2p.process.reasons import NOCONNECTION, error_term, is_word, reason_of, ungrouped, user_traceback
from barrel_p2p.process.steps import classify
from barrel_p2p.support.reason_text import ReasonText
from barrel_p2p.support.shown import Shown, with_encodable_texts
from barrel_p2p.term.hints import signature_of
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.spawn")

RETURN = Atom("return")
ERROR = Atom("error")
EXIT = Atom("exit")
THROW = Atom("throw")
OBSERVER = Atom("barrel_p2p_observer")  # the module of ``observe``

#: ``(return, value)``, ``(throw, reason)``, ``(exit, reason)`` or ``(error, reason, stack)``.
Outcome = tuple[Any, ...]


class Exports:
    """The exported functions of one node."""

    def __init__(self) -> None:
        self._functions: dict[tuple[str, str], Callable[..., Any]] = {}
        self._installers = Installers()
        self._built_in: dict[tuple[str, str], Callable[..., Any]] = {}
        self._arities: dict[tuple[str, str], range] = {}  # of the functions that were called
        self._takes_calls = True

    def accept_calls(self) -> None:
        """Undo ``refuse_calls``, because the exports outlive a stop and their node may start again."""
        self._takes_calls = True

    def refuse_calls(self) -> None:
        """Run only casts from now on, because the stopping node might not deliver a result."""
        self._takes_calls = False

    def add(self, what: ModuleType | Callable[..., Any], *, module: str | None = None, name: str | None = None) -> None:
        """See ``Node.export``."""
        if isinstance(what, ModuleType):
            if name is not None:
                raise ConfigError("name= is for a single function; a module's functions keep their names")
            for function_name, function in _public_functions(what):
                self._add(module or what.__name__, function_name, function)
        elif callable(what):
            own_name = name or getattr(what, "__name__", None)
            own_module = module or getattr(what, "__module__", None)
            if not own_name or not own_module:
                raise ConfigError(f"{what!r} has no name of its own; pass module= and name=")
            self._add(own_module, own_name, what)
        else:
            raise ConfigError(f"only a module or a function can be exported, not {what!r}")
        record_export(what)

    def _add(self, module: str, name: str, function: Callable[..., Any]) -> None:
        key = module, name
        known = self._functions.get(key)
        if known is None or self._installers.has_ended(key):
            self._functions[key] = function
            self._installers.remember(key)
            self._arities.pop(key, None)
        elif known is not function:
            raise ConfigError(f"{module}:{name} is exported already, for {known!r}")

    def serve(self, function: Callable[..., Any], module: str, name: str) -> None:
        """Export a function of this library. A function that the user exports under the same name replaces it."""
        self._built_in[module, name] = function
        self._arities.pop((module, name), None)

    def find(self, module: str, name: str) -> Callable[..., Any] | None:
        return self._functions.get((module, name)) or self._built_in.get((module, name))

    async def apply(self, module: str, name: str, args: list[Any], caller: Atom | None) -> Any:
        """Run an exported function. Raises ``Undefined`` if none of that name takes these arguments."""
        function = self.find(module, name)
        if function is None:
            raise Undefined(module, name, args)
        arities = self._arities.get((module, name))
        if arities is None:
            arities = self._arities[module, name] = _arities_of(function)
        if len(args) not in arities:
            raise Undefined(module, name, args)
        process = current_process()
        process.handler = function  # the log names it if it blocks the event loop
        middleware = process.runtime.middleware
        if middleware and not is_of_library(function):
            call = CallInfo("function", str(module), str(name), None if caller is None else str(caller))
            return await run_within(middleware, call, _result_of, function, args)
        return await _result_of(function, args)

    async def execute(self, module: Any, name: Any, args: Any, caller: Atom | None, *, is_cast: bool) -> Outcome:
        """Run an exported function, log its failure, and return how it ended. Raises only what ends its process."""
        if not (isinstance(module, str) and isinstance(name, str) and isinstance(args, list)):
            return (EXIT, Atom("badarg"))
        if not self._takes_calls and not is_cast:
            raise Exit(NOCONNECTION)  # The closed connection will soon give all other callers the same error.
        try:
            return (RETURN, await self.apply(module, name, args, caller))
        except BaseException as error:
            match classify(error, current_process()):
                case "refused":
                    return (RETURN, ungrouped(error))
                case "interrupted":
                    raise
            take_crash_context().run(_log_failure, caller, (module, name), error, is_cast=is_cast)
            return outcome_of(error)


class Undefined(ExitReason):
    """``undef``: the function is not exported, or not with this number of arguments."""

    def __init__(self, module: str, name: str, args: list[Any]) -> None:
        frame: tuple[Atom, Atom, list[Any], list[Any]] = (Atom(module), Atom(name), args, [])
        super().__init__((Atom("undef"), [frame]), f"{module}:{name}/{len(args)} is not exported by this node")
        self.stack = [frame]


def outcome_of(error: BaseException) -> Outcome:
    if isinstance(error, Undefined):
        return (ERROR, Atom("undef"), error.stack)
    if isinstance(error, RemoteError) and error.kind in ("exit", "throw"):
        return (Atom(error.kind), error.reason)
    if isinstance(error, RemoteError):
        return (ERROR, error.reason, error.stack if isinstance(error.stack, list) else [])
    if isinstance(error, ExitReason):
        return (EXIT, with_encodable_texts(error.exit_term))
    return (ERROR, *error_term(error))


async def _result_of(function: Callable[..., Any], args: list[Any]) -> Any:
    result = function(*args)
    return await result if inspect.isawaitable(result) else result


def _log_failure(caller: Atom | None, called: tuple[str, str], error: BaseException, *, is_cast: bool) -> None:
    """The caller of a call gets the error. Nobody else learns that a cast has failed."""
    is_undefined = isinstance(error, Undefined) or (isinstance(error, RemoteError) and is_word(error.reason, "undef"))
    if is_undefined and called[0] == OBSERVER:  # A dashboard asks each node at each poll, and most clients say no.
        return
    trace = None
    if not is_cast:
        level = logging.INFO
    elif isinstance(error, (Exit, Undefined)):
        level = logging.WARNING
    else:
        level = logging.ERROR
        trace = user_traceback(error)
    if log.isEnabledFor(level):
        text = "%s called %s, which failed: %s"
        reason = ReasonText(reason_of(error))
        log.log(level, text, caller or "a node", Shown(called), reason, exc_info=trace, extra={"peer": caller})


def _arities_of(function: Callable[..., Any]) -> range:
    """The numbers of positional arguments with which a function can be called."""
    try:
        parameters = signature_of(function).parameters.values()
    except (ValueError, TypeError):  # a builtin without a signature checks its arguments itself
        return range(sys.maxsize)
    if any(each.kind is each.KEYWORD_ONLY and each.default is each.empty for each in parameters):
        return range(0)
    positional = [each for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    fewest = sum(each.default is each.empty for each in positional)
    if any(each.kind is each.VAR_POSITIONAL for each in parameters):
        return range(fewest, sys.maxsize)
    return range(fewest, len(positional) + 1)


def _public_functions(module: ModuleType) -> list[tuple[str, Callable[..., Any]]]:
    names = getattr(module, "__all__", None)
    if names is None:
        names = [
            name
            for name, value in vars(module).items()
            if not name.startswith("_")
            and inspect.isroutine(value)
            and getattr(value, "__module__", None) == module.__name__
        ]
    found = [(name, getattr(module, name)) for name in names]
    return [(name, value) for name, value in found if callable(value) and not inspect.isclass(value)]
