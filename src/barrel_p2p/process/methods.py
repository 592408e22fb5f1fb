"""``@method``: marks what others may call, and gives the requests of such calls their form.

A request is ``{add, Item}``, or the atom alone for a call without arguments. Arguments that have no position make it
``{'$keywords', Request, #{Name => Value}}``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import lru_cache
from inspect import getattr_static, isasyncgenfunction, iscoroutinefunction, isfunction
from typing import Any, Final, TypeVar, overload

from barrel_p2p.process.parameters import Parameters
from barrel_p2p.term.types import Atom

KEYWORDS: Final = Atom("$keywords")
_MARK: Final = "_barrel_p2p_method"  # an attribute of the function, so that ``functools.wraps`` passes it on

Function = TypeVar("Function", bound=Callable[..., Awaitable[Any] | AsyncIterator[Any]])


@overload
def method(function: Function, /) -> Function: ...
@overload
def method(*, concurrent: bool = False) -> Callable[[Function], Function]: ...
def method(function: Any = None, /, *, concurrent: bool = False) -> Any:
    """Let other processes call a method of a ``GenServer``, from any node.

    >>> class Counter(GenServer):
    ...     n = 0
    ...     @method
    ...     async def add(self, amount: int) -> int:
    ...         self.n += amount
    ...         return self.n
    >>> await Counter.at(await Counter.start()).add(2)
    2

    Results and exceptions mean the same as in ``handle_call``. Callers read an async generator with ``async for``.

    Args:
        concurrent: the server takes further messages while the method waits. Its state can change at each ``await``.

    Raises:
        TypeError: the function is no ``async def``, or its name begins with ``_``.
    """

    def mark(function: Any) -> Any:
        streams = isasyncgenfunction(function)
        if not isfunction(function) or not (streams or iscoroutinefunction(function)):
            raise TypeError(f"@method needs an async def, not {getattr(function, '__qualname__', function)!r}")
        if function.__name__.startswith("_"):
            raise TypeError(f"@method makes {function.__qualname__} public, so its name must not begin with _")
        setattr(function, _MARK, (bool(concurrent), streams))
        return function

    return mark if function is None else mark(function)


class Method:
    """A marked method of a class. The server can await a request at once if its shape is in ``direct``."""

    __slots__ = ("concurrent", "direct", "function", "name", "parameters", "streams")

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        self.name: Final = Atom(name)
        self.function: Final = function
        self.parameters: Final = Parameters(function)
        self.concurrent, self.streams = getattr(function, _MARK)
        self.direct: Final = frozenset() if self.concurrent or self.streams else self.parameters.shapes

    def request(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
        """The request for a call. Only the server judges the arguments."""
        if keywords:
            arguments, keywords = self.parameters.by_position(arguments, keywords)
        request = (self.name, *arguments) if arguments else self.name
        return (KEYWORDS, request, {Atom(name): value for name, value in keywords.items()}) if keywords else request


def refuse_marks(server: type, needed: Iterable[str]) -> None:
    """Raise TypeError if a marked method of a class hides one of the names that the library needs."""
    for name in needed:
        if hasattr(getattr_static(server, name, None), _MARK):
            raise TypeError(f"the @method {server.__name__}.{name} hides the library's {name}: give it another name")


def _find_methods(server: type) -> dict[str, Method]:
    """The marked methods of a class by name. An override needs a mark of its own."""
    members = {name: member for base in reversed(server.__mro__) for name, member in vars(base).items()}
    return {
        name: Method(name, member)
        for name, member in members.items()
        if isfunction(member) and hasattr(member, _MARK) and not name.startswith("_")
    }


methods_of: Callable[[type], dict[str, Method]] = lru_cache(maxsize=1024)(_find_methods)
