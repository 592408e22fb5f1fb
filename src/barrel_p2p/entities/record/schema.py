"""How the ``init`` of an entity's server takes its key and its state, and how that state becomes bytes."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Literal, NewType

from msgspec import Struct, field

from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.methods import methods_of
from barrel_p2p.servers.parameters import Parameters
from barrel_p2p.term import models, stored, tolerance, unknown_fields
from barrel_p2p.term.annotations import Converter, converter_for, hints_of
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.hints import signature_of
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.stored import Renamed

StateParameter = Literal["position", "keyword"] | None


class StateType(Struct, frozen=True):
    """What ``init`` says about the state.

    Attributes:
        parameter: None if it takes only the key.
        uses_state: False also for the inherited ``init``, which takes any arguments and ignores them.
    """

    parameter: StateParameter
    uses_state: bool
    convert: Callable[[Any], Any] | None
    renamed: Renamed


class StateCodec(Struct, gc=False):
    """Encodes and decodes the saved states of an entity.

    Each state inherits the unknown fields of the one before, if both are objects of one class.

    So an old version of a program erases nothing even if it saves a new object, such as the result of ``replace``.
    Each live key has a codec, which is in no reference cycle, so the garbage collector is spared it.
    """

    _codec: Codec
    declared: StateType
    _class: type | None = None
    _unknown: dict[Any, Any] = field(default_factory=dict)

    def decode(self, data: bytes | None) -> Any:
        """Raises ``DecodeError``."""
        if not data:
            return None
        state = stored.read(self._codec, data, self.declared.renamed, self.declared.convert)
        self._follow(state)
        return state

    def encode(self, state: Any) -> bytes:
        """Raises ``EncodeError``."""
        if state is None:
            self._unknown = {}
            return b""
        mappings: list[type] = []
        data = stored.write(self._codec, state, self._unknown if _class_of(state) is self._class else {}, mappings)
        if mappings:
            self._check_mappings(data, mappings)
        self._follow(state)
        return data

    def _check_mappings(self, data: bytes, saved: list[type]) -> None:
        """The methods of a ``Counter`` differ from those of a ``dict``. Only loading shows what rebuilds one."""
        loaded: list[type] = []
        state = stored.read(self._codec, data, Renamed.OBJECT, self.declared.convert)
        tolerance.unchecked(stored.write, self._codec, state, {}, loaded)
        for kind in Counter(saved) - Counter(loaded):
            remedy = f"Save each as dict(value), at any depth, and make the {kind.__name__} again in init"
            if kind in (Counter, OrderedDict):
                remedy = f"Name {kind.__name__} in the annotation of init's state, or of its field. Or save dict(value)"
            tolerance.refuse(f"each {kind.__name__} in this state would load as a dict. {remedy}")

    def _follow(self, state: Any) -> None:
        if (kind := _class_of(state)) is not self._class:
            self._class, self._unknown = kind, {}
        if (unknown := unknown_fields.of(state)) is not None:
            self._unknown |= unknown.fields


def _class_of(state: Any) -> type:
    kind = type(state)
    return models.origin(kind) if models.is_model(kind) else kind


def state_type(server: type[GenServer]) -> StateType:
    return _declared(server.init)


def declared_key(server: GenServer, key: Any) -> Any:
    """A key with the type that ``init`` declares."""
    convert = parameter_converter(type(server).init, 1)
    return key if convert is None else convert(key)


def check_key(server: type[GenServer], key: Any) -> None:
    """Raise TypeError for a key that ``init`` doesn't declare, because ``"42"`` is another entity than ``42``."""
    parameters = _parameters_of(server.init)
    if not parameters.positional:
        return
    name = parameters.positional[0]
    try:
        declared = parameters.accepted(name, key)
        if declared is not key and term_key(declared) != term_key(key):
            raise TypeError(f"{name} would become {declared!r:.80}")
        if not isinstance(declared, _class_of_key(server.init, name)):
            raise TypeError(f"{name} must be {hints_of(server.init)[name].__name__}, not {type(key).__name__}")
    except TypeError as error:
        raise TypeError(
            f"{server.__name__}.ref({key!r:.80}) has a key that its init doesn't take: {error}. {_twin_of(key)} is "
            "another key, with a state of its own, so convert the key. If states are saved under such keys, widen the "
            "annotation in init to keep them"
        ) from None


@lru_cache(maxsize=256)
def _class_of_key(init: Callable[..., Any], name: str) -> Any:
    """A class such as ``UUID``, or the base of a ``NewType``, which the check of arguments leaves alone."""
    hint = hints_of(init).get(name)
    while isinstance(hint, NewType):
        hint = hint.__supertype__
        if hint in (int, str):
            return int if hint is int else (str, bytes)  # a text and its bytes are one key
    return hint if type(hint) is type and hint.__module__ != "builtins" else object


def _twin_of(key: Any) -> str:
    if isinstance(key, str) and key.isdecimal():
        return key[:80]
    return repr(str(key)) if type(key) is int else "A value of the declared type"


_parameters_of = lru_cache(maxsize=256)(Parameters)


def may_need_state(make: Callable[[], GenServer]) -> bool:
    """Whether the servers of a kind may take a state. Nobody knows what a function will make."""
    return not (isinstance(make, type) and issubclass(make, GenServer)) or _of_init(make.init) is not None


@lru_cache(maxsize=256)
def _of_init(init: Callable[..., Any]) -> StateParameter:
    parameters = signature_of(init).parameters
    named = parameters.get("state")
    if named is not None and (named.kind is named.KEYWORD_ONLY or list(parameters).index("state") > 2):
        return "keyword"
    if takes(init, 2):
        return "position"
    return "keyword" if takes(init, 1, "state") else None


@lru_cache(maxsize=256)
def _declared(init: Callable[..., Any]) -> StateType:
    names, how = list(signature_of(init).parameters), _of_init(init)
    name = names[2] if how == "position" and len(names) > 2 else "state"
    annotation = hints_of(init).get(name, Any)
    convert = _by_own_class if annotation is Any else converter_for(annotation)
    return StateType(how, how is not None and init is not GenServer.init, convert, stored.renamed_for(annotation))


def _by_own_class(state: Any) -> Any:
    """If ``init`` declares nothing, the annotations of the state's class still hold for its fields."""
    convert = converter_for(type(state))
    return state if convert is None else convert(state)


@lru_cache(maxsize=512)
def parameter_converter(method: Callable[..., Any], place: int) -> Converter | None:
    """What gives an argument the type that a method declares. The place of ``self`` is 0."""
    return converter_for(parameter_hint(method, place))


@lru_cache(maxsize=512)
def parameter_hint(method: Callable[..., Any], place: int) -> Any:
    names = list(signature_of(method).parameters)
    return hints_of(method).get(names[place], Any) if len(names) > place else Any


@lru_cache(maxsize=1024)
def takes(method: Callable[..., Any], count: int, *keywords: str) -> bool:
    """Whether a method takes ``count`` arguments after ``self``, and these keywords."""
    try:
        signature_of(method).bind(*[None] * (1 + count), **dict.fromkeys(keywords))
    except TypeError:
        return False
    return True


def has_atomic_methods(server: Any) -> bool:
    return isinstance(server, type) and _has_atomic_methods(server)


@lru_cache(maxsize=1024)
def _has_atomic_methods(server: type) -> bool:
    return any(method.atomic for method in methods_of(server).values())
