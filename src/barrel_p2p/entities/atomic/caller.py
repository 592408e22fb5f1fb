"""The caller's side of an atomic call: it gives the call an id, and repeats it until it knows the outcome.

As in RIFL (Lee and others, SOSP 2015), the next call to a key says which replies that key may forget. An earlier copy
of the call can't take effect then: it is ahead in the same mailbox, or its process has lost its claim.
But a method that has run twice acknowledges no nested call, because its other run may still send that one again.
Several callers may share an id from outside, so each acknowledges only a *ticket* of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import lru_cache, wraps
from hashlib import blake2b
from itertools import count
from math import ceil, inf
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic.running import (
    AGAIN,
    ATOMIC,
    ID_BYTES,
    LONGEST_S,
    NOT_ATOMIC,
    Running,
    Terms,
    encode_terms,
    running,
)
from barrel_p2p.entities.keys import Key
from barrel_p2p.errors import CallError, CallTimeout, NodeDown, NoProc, Refused, StateUnavailable
from barrel_p2p.process.call import GEN_CALL, gen_call
from barrel_p2p.process.current import current, runtime_of
from barrel_p2p.process.handles import handle_class
from barrel_p2p.process.methods import Method, methods_of
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import KILLED, SHUTDOWN, STATE_UNAVAILABLE, TIMEOUT, is_signal, is_word
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.term.keys import canonical, term_key
from barrel_p2p.term.types import Atom

WITHOUT_TIMEOUT_S: Final = 3600.0  # A call without a timeout is repeated for so long.
MARGIN_S: Final = 10.0  # A reply stays so long after the timeout of its caller.
RETRY: Final = Backoff(0.02, 1.0)
MAX_KEYS: Final = 10_000  # So many keys wait for an acknowledgement. The replies of others expire.
MAX_DONE: Final = 2048  # So many ids wait for one key.

#: A process has ended for one of these reasons. The last three come from the calls that its method has made.
_AGAIN_AFTER: Final = (KILLED, SHUTDOWN, TIMEOUT, STATE_UNAVAILABLE, Atom("nodedown"))


class AtomicCalls:
    """The atomic calls that one node makes."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._runtime = context.runtime
        self._prefix = context.rng.randbytes(ID_BYTES - 6)
        self._numbers = count()
        self._done: dict[Hashable, list[bytes]] = {}  # by entity

    async def call(
        self, to: ServerName, request: Any, names: tuple[str, ...], timeout: float | None, given: Any
    ) -> Any:
        context, parent = self._context, None if given is None else _parent_of(given)
        address = to.name[0], term_key(to.name[1])
        unique = self._prefix + next(self._numbers).to_bytes(6)
        id_, arguments = (unique, b"") if given is None else _identify(request, given, parent)
        is_outside = given is not None if parent is None else parent.terms.is_outside
        is_first = parent is None or parent.terms.is_first
        left = timeout = inf if timeout is None else timeout  # The router sees only calls that have a timeout.
        pinned_s = WITHOUT_TIMEOUT_S if timeout == inf else timeout
        deadline, pause = context.now() + pinned_s, RETRY.first
        pinned_s += MARGIN_S
        terms = Terms(id_, arguments, is_outside, is_first, 1, [], unique if is_outside else b"")
        if parent is not None:
            pinned_s += max(parent.pinned_until - context.now(), 0)
            await parent.entity.record(max_age_s=MARGIN_S / 2)  # A successor may have made and forgotten this call.
        terms.pinned_s = min(max(ceil(pinned_s), 1), LONGEST_S)
        try:
            while True:
                terms.done += self._done.pop(address, ())
                sent = ATOMIC, (encode_terms(terms), given), request
                try:
                    reply = await gen_call(GEN_CALL, to, sent, left, self._runtime, names)
                    break
                except CallError as error:
                    if isinstance(error, Refused) and is_word(error.reason, NOT_ATOMIC):
                        if given is None and terms.is_first:
                            return await gen_call(GEN_CALL, to, request, left, self._runtime, names)
                        raise _not_atomic(to) from None
                    if not _is_passing(error):
                        if terms.is_first or not error._unsent_because:
                            raise
                        text = f"{error._unsent_because}. An earlier attempt of the call may have taken effect"
                        raise CallError(error.reason, text) from None
                    pause = RETRY.after(pause)
                    wait = pause * (1 + context.rng.random()) / 4
                    if context.now() + wait >= deadline:
                        if left == timeout and isinstance(error, CallTimeout):  # It was the only attempt.
                            raise
                        raise _gave_up(to, timeout, error) from None
                    terms.is_first &= isinstance(error, Refused)
                await context.sleep(wait)
                left = inf if timeout == inf else max(round(deadline - context.now(), 2), 0.01)
        except BaseException:
            self.acknowledge(address, terms.done)
            raise
        if parent is None:
            self.acknowledge(address, [terms.ticket or id_])
        elif is_first:
            parent.nested.append((address, terms.ticket or id_))
        return reply

    def acknowledge(self, address: Hashable, ids: list[bytes]) -> None:
        """Tell an entity with the next call that the calls with these tickets won't be repeated."""
        if ids:
            waiting = self._done.setdefault(address, [])
            waiting += ids[: MAX_DONE - len(waiting)]
            if len(self._done) > MAX_KEYS:
                self._done = dict(list(self._done.items())[MAX_KEYS // 2 :])


def _identify(request: Any, given: Any, parent: Running | None) -> tuple[bytes, bytes]:
    """The id of a call and the digest of its arguments. Different calls may derive ids from the same request_id."""
    scope = () if parent is None else (parent.entity.kind, parent.entity.key.row(), parent.terms.id)
    return _digest(canonical((scope, given))), _digest(canonical(request))[:8]


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=ID_BYTES).digest()


def _parent_of(given: Any) -> Running | None:
    """The atomic method that makes this call, if it has derived the id from its own."""
    parent = running.get()
    if parent is None or not parent.is_open or parent.entity.process is not current.get():
        return None
    own = parent.request_id
    return parent if given == own or (isinstance(given, tuple) and own in given) else None


def _is_passing(error: CallError) -> bool:
    """Whether a repetition may have another outcome. A fault of the method itself would only happen again."""
    if isinstance(error, Refused):
        return is_signal(error.reason, AGAIN, 2)
    reason = error.reason
    while type(reason) is tuple and len(reason) == 2:
        reason = reason[0]
    return isinstance(error, (CallTimeout, NodeDown, NoProc)) or (type(reason) is Atom and reason in _AGAIN_AFTER)


def _gave_up(to: ServerName, timeout: float, last: CallError) -> CallError:
    """The last error may say "not sent", which doesn't hold for the earlier attempts."""
    why = last.reason[1] if isinstance(last, Refused) else last._unsent_because or last
    text = f"no answer from {to!r} within {timeout:g} s, and the call may have taken effect. Its last attempt: {why}"
    return (StateUnavailable if isinstance(last, (Refused, StateUnavailable)) else CallTimeout)(TIMEOUT, text)


def _not_atomic(to: ServerName) -> CallError:
    text = f"{to!r} runs a version of its class in which the method is not atomic: update all its hosts"
    return CallError(NOT_ATOMIC, text)


# --- handles ----------------------------------------------------------------------------------------------------------


def handle_of(server: type, to: ServerName, node: Any, timeout: float | None, request_id: Any) -> Any:
    """The handle that ``Entity.ref`` returns."""
    handle = _handle_class(server, request_id is not None)(to, node, timeout)
    if request_id is not None:
        if isinstance(request_id, (str, bytes)) and not request_id:
            raise ValueError("a request_id can't be empty, or all such calls would count as one: pass None instead")
        try:
            Key(request_id)
        except ValueError as error:
            raise ValueError(f"a request_id is a value that could be the key of an entity, but {error}") from None
        handle._request_id = request_id
    return handle


@lru_cache(maxsize=1024)
def _handle_class(server: type, has_id: bool) -> type[Any]:
    members: dict[str, Any] = {"__slots__": ("_request_id",)} if has_id else {"__slots__": (), "_request_id": None}
    plain = handle_class(server)
    for name, method in methods_of(server).items():
        if method.atomic or has_id:
            members[name] = wraps(method.function)(_caller(method) if method.atomic else _refuser(method))
        else:
            members[name] = vars(plain)[name]
    return type(server.__name__, (plain,), members)


def _caller(method: Method) -> Callable[..., Any]:
    async def call(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        to, timeout, node = self._target
        request, names = method.request_by_position(arguments, keywords)
        calls: AtomicCalls = to.resolver(runtime_of(node)).atomic
        reply = await calls.call(to, request, names, timeout, self._request_id)
        return reply if method.rebuild is None else method.rebuild(reply)

    return call


def _refuser(method: Method) -> Callable[..., Any]:
    def refuse(*_: Any, **__: Any) -> Any:
        raise TypeError(f"{method.title} would ignore the request_id: mark it with @method(atomic=True)")

    return refuse
