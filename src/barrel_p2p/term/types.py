"""Classes for the Erlang types that Python lacks.

These are atoms, pids, ports, references, bit strings, improper lists, exports, funs and native records. Each has one
small immutable class. All other terms are plain Python values, see the table in ``docs/reference/terms.md``.

The codec creates objects without calling ``__init__``, so these classes must have no base but ``object``. Each has
``__eq__`` and ``__hash__`` of its own for that reason.

Pids and references are compared and hashed by their encoding, ``_etf``, which the codec sends as it is. Most pids are
never sent, so a pid computes its encoding on first use.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping
from struct import pack, unpack
from typing import TYPE_CHECKING, Any, Final, final

from barrel_p2p._native import uncollected
from barrel_p2p.support.shown import printable

#: The implementation of ``Pid.send``. The process layer sets it, because terms must not import that layer.
send_hook: Callable[[Any, Any], None] | None = None


class Atom(str):
    """An Erlang atom, which is a constant whose value is its name.

    >>> Atom("ok") == "ok"
    True

    In Python an atom equals the ``str``, which keeps code and patterns readable. On the wire, an ``Atom`` becomes an
    atom, and a ``str`` becomes a binary.
    """

    __slots__ = ()

    def __repr__(self) -> str:
        return f"Atom({str.__repr__(self)})"


STRUCT: Final = Atom("__struct__")  # the key under which an Elixir struct has its name


@final
@uncollected
class Pid:
    """The address of a process.

    >>> pid.node
    Atom('alice@127.0.0.1')

    ``node`` is the name of its node. ``id``, ``serial`` and ``creation`` are the numbers of the external term format,
    with 32 bits each.
    """

    __slots__ = ("_etf", "creation", "id", "node", "serial")

    if TYPE_CHECKING:
        _etf: bytes

    def __init__(self, node: Atom, id: int, serial: int, creation: int) -> None:
        self.node: Final = node
        """The name of the node that runs the process."""
        self.id: Final = id
        """The number of the process within its node, with 32 bits."""
        self.serial: Final = serial
        """A second number of 32 bits, which extends ``id``."""
        self.creation: Final = creation
        """Tells the starts of a node apart, so that an old pid never means a new process. It has 32 bits."""

    def send(self, message: Any) -> None:
        """Send a message to this process, like ``send(pid, message)``."""
        if send_hook is None:
            raise RuntimeError("import barrel_p2p before sending to a pid")
        send_hook(self, message)

    if not TYPE_CHECKING:

        def __await__(self):
            """``spawn(f, node=name)`` returns the pid itself if the name is the node's own, and callers await it."""
            yield from ()
            return self

        def __getattr__(self, name):
            # This slows each attribute on Python 3.11. But with an attribute for each typed method instead, a pid
            # would pass ``isinstance`` for the program's protocols.
            if name == "_etf":
                self._etf = encoding = b"X" + atom_etf(self.node) + pack(">III", self.id, self.serial, self.creation)
                return encoding
            text = f"a pid has no attribute {name!r}"
            if not name.startswith("_"):
                text += f": call a typed method on a handle, as in YourServer.at(pid).{name}(...)"
            raise AttributeError(text)

    def __eq__(self, other: object) -> bool:
        if self is other:
            return True
        if not isinstance(other, Pid):
            return NotImplemented
        return self._etf == other._etf

    def __hash__(self) -> int:
        return hash(self._etf)

    def __repr__(self) -> str:
        return f"<{printable(self.node)}.{self.id}.{self.serial}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return (Pid, (self.node, self.id, self.serial, self.creation))


class _Value:
    """A term that is compared and hashed by what ``__reduce__`` returns: its class and its parts."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return self.__reduce__() == other.__reduce__() if isinstance(other, _Value) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.__reduce__()[1])


class Port(_Value):
    """An Erlang port. Only Erlang nodes create ports. ``id`` has 64 bits, ``creation`` has 32."""

    __slots__ = ("creation", "id", "node")

    def __init__(self, node: Atom, id: int, creation: int) -> None:
        self.node: Final = node
        """The name of the node that has the port."""
        self.id: Final = id
        """The number of the port within its node, with 64 bits."""
        self.creation: Final = creation
        """Tells the starts of the node apart. It has 32 bits."""

    def __repr__(self) -> str:
        return f"#Port<{printable(self.node)}.{self.id}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return (Port, (self.node, self.id, self.creation))


@final
@uncollected
class Reference:
    """A unique value, such as ``monitor`` returns.

    ``node`` is the name of the node that created it.
    """

    __slots__ = ("_etf", "node")  # the numbers are rarely needed, so they are only in the encoding

    def __init__(self, node: Atom, creation: int, ids: tuple[int, ...]) -> None:
        if not 1 <= len(ids) <= 5 or any(word >> 32 for word in (creation, *ids)):
            raise ValueError(f"a Reference needs a creation and 1 to 5 ids of 32 bits, not {creation} and {ids}")
        self.node: Final = node
        """The name of the node that created the reference."""
        self._etf = b"Z" + pack(">H", len(ids)) + atom_etf(node) + pack(f">I{len(ids)}I", creation, *ids)

    @property
    def creation(self) -> int:
        """Which start of its node made the reference."""
        return self._words()[0]

    @property
    def ids(self) -> tuple[int, ...]:
        """One to five words of 32 bits. The last word is the most significant, as on the wire."""
        return self._words()[1:]

    def _words(self) -> tuple[int, ...]:
        count = 1 + self._etf[2]
        return unpack(f">{count}I", self._etf[-4 * count :])

    def __eq__(self, other: object) -> bool:
        if self is other:
            return True
        if not isinstance(other, Reference):
            return NotImplemented
        return self._etf == other._etf

    def __hash__(self) -> int:
        return hash(self._etf)

    def __repr__(self) -> str:
        return f"#Ref<{printable(self.node)}.{'.'.join(map(str, reversed(self.ids)))}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return (Reference, (self.node, self.creation, self.ids))


class BitString(_Value):
    """A bit string whose length isn't a multiple of 8.

    >>> bits = BitString(b"\\xe0", 3)                      # <<7:3>> in Erlang

    ``bits`` is the number of used bits in the last byte of ``data``, 1 to 7. They are the high bits.
    """

    __slots__ = ("bits", "data")
    has_parts = True
    """Internal to the library. ``shown`` looks into such values."""

    def __init__(self, data: bytes, bits: int) -> None:
        if not data or not 1 <= bits <= 7:
            raise ValueError("a BitString needs at least one byte and 1 to 7 bits used in its last byte")
        self.data: Final = data[:-1] + bytes([data[-1] & (0xFF00 >> bits) & 0xFF])
        """The bits as bytes. The unused low bits of the last byte are zero."""
        self.bits: Final = bits
        """The number of used bits in the last byte of ``data``, 1 to 7."""

    def __repr__(self) -> str:
        return f"BitString({self.data!r}, {self.bits})"

    def __reduce__(self) -> tuple[Any, ...]:
        return (BitString, (self.data, self.bits))


class ImproperList:
    """An Erlang list whose tail isn't a list.

    >>> tag = ImproperList((Atom("alias"),), ref)         # [alias|Ref] in Erlang
    """

    __slots__ = ("elements", "tail")
    has_parts = True
    """Internal to the library. ``shown`` looks into such values."""

    def __init__(self, elements: tuple[Any, ...], tail: Any) -> None:
        if not elements or isinstance(tail, (list, ImproperList)):
            raise ValueError("an ImproperList needs an element and a tail that is not a list")
        self.elements: Final = tuple(elements)
        """The items before the tail. There is at least one."""
        self.tail: Final = tail
        """The term at the end, which is not a list."""

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ImproperList):
            return NotImplemented
        return self.elements == other.elements and bool(self.tail == other.tail)

    def __hash__(self) -> int:
        return hash((self.elements, self.tail))

    def __repr__(self) -> str:
        return f"ImproperList({self.elements!r}, {self.tail!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return (ImproperList, (self.elements, self.tail))


class Export(_Value):
    """A reference to an Erlang function.

    >>> Export(Atom("lists"), Atom("reverse"), 1)
    fun lists:reverse/1
    """

    __slots__ = ("arity", "function", "module")

    def __init__(self, module: Atom, function: Atom, arity: int) -> None:
        self.module: Final = module
        """The module that exports the function."""
        self.function: Final = function
        """The name of the function."""
        self.arity: Final = arity
        """The number of the function's arguments."""

    def __repr__(self) -> str:
        return printable(f"fun {self.module}:{self.function}/{self.arity}")

    def __reduce__(self) -> tuple[Any, ...]:
        return (Export, (self.module, self.function, self.arity))


class Fun(_Value):
    """A closure of an Erlang node. Python can store it, compare it and send it back, but can't run it.

    ``data`` is its encoding.
    """

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data: Final = data
        """The encoding of the closure in the external term format."""

    def __repr__(self) -> str:
        return f"#Fun<{len(self.data)} bytes>"

    def __reduce__(self) -> tuple[Any, ...]:
        return (Fun, (self.data,))


class NativeRecord(_Value):
    """A native record of OTP 29. Only nodes that know such records can get one.

    >>> point = NativeRecord("shop", "point", {"x": 1, "y": 2})      # #shop:point{x = 1, y = 2} in Erlang
    >>> point.fields["x"]
    1

    ``names`` and ``values`` are the fields in their order. ``exported`` says whether other modules may read them.
    Erlang compares both the order and this flag.
    """

    __slots__ = ("exported", "module", "name", "names", "values")
    has_parts = True
    """Internal to the library. ``shown`` looks into such values."""

    def __init__(
        self, module: str, name: str, fields: Mapping[str, Any] | Iterable[tuple[str, Any]], exported: bool = False
    ) -> None:
        pairs = list(fields.items() if isinstance(fields, Mapping) else fields)
        self.module: Final = Atom(module)
        """The module that defines the record."""
        self.name: Final = Atom(name)
        """The name of the record."""
        self.names: Final = tuple(Atom(field) for field, _ in pairs)
        """The names of the fields, in their order."""
        self.values: Final = tuple(value for _, value in pairs)
        """The values of the fields, in the order of ``names``."""
        self.exported: Final = bool(exported)
        """Whether other modules may read the fields."""

    @property
    def fields(self) -> dict[str, Any]:
        """The values by their names, in a new ``dict``."""
        return dict(zip(self.names, self.values, strict=True))

    def __repr__(self) -> str:
        fields = list(zip(self.names, self.values, strict=True))
        return f"NativeRecord{(self.module, self.name, fields, self.exported)!r}"

    def __reduce__(self) -> tuple[Any, ...]:
        return (NativeRecord, (self.module, self.name, tuple(zip(self.names, self.values, strict=True)), self.exported))


@functools.lru_cache(maxsize=1024)
def atom_etf(name: str) -> bytes:
    """The encoding of an atom.

    Raises:
        ValueError: the name is too long for an atom.
    """
    text = name.encode()
    if len(name) > 255:
        raise ValueError("atom of more than 255 characters")
    return (b"w" + bytes([len(text)]) if len(text) < 256 else b"v" + pack(">H", len(text))) + text
