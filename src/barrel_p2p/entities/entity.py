"""``Entity``: a server that knows its kind and its key, and has typed handles."""

from __future__ import annotations

from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, Self, TypeVar, overload

from barrel_p2p.entities.atomic.handles import atomic_handle_class, checked_request_id
from barrel_p2p.entities.atomic.running import running
from barrel_p2p.entities.hosting.process import EntityLoop
from barrel_p2p.entities.record.schema import check_key, declared_key
from barrel_p2p.errors import ConfigError
from barrel_p2p.process.names import ServerName
from barrel_p2p.servers.gen_server import USE_TEST_KIT, GenServer, NoNode
from barrel_p2p.servers.method_calls import no_such_method
from barrel_p2p.servers.methods import refuse_marks

if TYPE_CHECKING:
    from barrel_p2p.node.node import Node

KeyType = TypeVar("KeyType", contravariant=True)
State = TypeVar("State", contravariant=True)
Class = TypeVar("Class", covariant=True)


class _Keyed(Protocol[KeyType, Class]):
    """Lets a type checker find both the class of an entity and the type of the key that its ``init`` takes."""

    def init(self, key: KeyType, /, *args: Any, **options: Any) -> Any: ...
    def _itself(self) -> Class: ...


class _Stateful(Protocol[State]):
    def init(self, key: Any, state: State, /) -> Any: ...


class _StatefulByKeyword(Protocol[State]):
    def init(self, key: Any, /, *, state: State) -> Any: ...


class _Key:
    """The type of ``Entity.key``: an attribute with the type of the key that ``init`` takes."""

    def __get__(self, entity: _Keyed[KeyType, Any], owner: Any = None) -> KeyType: ...  # type: ignore[misc, empty-body]
    def __set__(self, entity: Any, key: Any) -> None: ...


class _RequestId:
    """The type of ``Entity.request_id``. A class may still have an attribute of that name."""

    def __get__(self, entity: Any, owner: Any = None) -> Any:
        if entity is None:
            return self
        call = running.get()
        if call is None or call.request_id is None or call.entity is not getattr(entity, "_loop", None):
            raise AttributeError(f"{entity._title} has a request_id only within a @method(atomic=True)")
        return call.request_id


class Entity(GenServer):
    """The base class of servers that live once in the cluster for each key.

    ::

        class Cart(Entity):
            kind = "cart"

            async def init(self, key: str, state: list[str] | None = None) -> None:
                self.items = state or []

            @method
            async def add(self, item: str) -> int:
                self.items.append(item)
                await self.save(self.items)
                return len(self.items)

        node.entities.register(Cart)            # on each node that may run carts
        await Cart.ref("ann").add("tea")        # from any node
    """

    kind: ClassVar[str]
    """The name of this kind of entity in the cluster and in the store. Each class sets it."""
    request_id: Any = _RequestId()
    """Within an atomic method: the id of its call, which is the same in each retry. See also ``idempotency_key``."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        refuse_marks(cls, ("kind", "ref", "key", "node", "save", "remind_after"))

    @classmethod
    def at(cls, to: Any, node: Any = None, *, timeout: float | None = 5.0) -> Self:
        """Return a handle for an address such as a pid. For a key, use ``ref``."""
        if isinstance(to, (str, bytes, int)):
            raise TypeError(f"an entity has a key instead of a name: write {cls.__name__}.ref({to!r:.80})")
        return super().at(to, node, timeout=timeout)

    @classmethod
    def ref(
        cls: type[_Keyed[KeyType, Class]],
        key: KeyType,
        node: Node | None = None,
        *,
        timeout: float | None = 30.0,
        request_id: Any = None,
    ) -> Class:
        """Return a handle for the entity of a key. Its first call starts the entity.

        >>> await Cart.ref("ann").add("tea")

        Args:
            key: any term but references, ports and funs. It must fit the first parameter of ``init``.
            node: the ``Node`` to call from. Only code outside of any process needs it.
            timeout: seconds to wait for each reply. The default outlasts a failover. ``None`` waits for ever. An atomic
                method is retried until then.
            request_id: for an atomic method. Calls to this key with the same id take effect once.

        Raises:
            ConfigError: the class has no ``kind``.
            TypeError: ``init`` declares another type of key.
        """
        server: Any = cls
        check_key(server, key)
        handle = _handle_class(server, request_id is not None)(
            ServerName("entities", (server.kind, key)), node, timeout
        )
        if request_id is not None:
            handle._request_id = checked_request_id(request_id)
        return handle  # type: ignore[no-any-return]

    key = _Key()  # For type checkers. Within the ``if`` below, editors would ignore its docstring.
    """The key of this entity, as ``init`` received it."""

    if TYPE_CHECKING:

        @overload  # type: ignore[no-overload-impl]
        async def save(self: _Stateful[State], state: State | None) -> None: ...
        @overload
        async def save(self: _StatefulByKeyword[State], state: State | None) -> None: ...

    else:

        @cached_property
        def key(self) -> Any:
            """The key of this entity, as ``init`` received it."""
            return declared_key(self, self._running().key.term)

    @cached_property
    def node(self) -> Node:
        """The ``Node`` that runs this entity."""
        node: Node = self._running().process.runtime.node
        return node

    async def handle_call(self, request: Any, from_: Any) -> Any:
        """Handle a call that names no marked method. By default it is refused."""
        raise no_such_method(self, request)

    def get_state(self) -> Any:
        """The state for ``sys:get_state``: by default the public attributes, without ``node``."""
        return {name: value for name, value in super().get_state().items() if name != "node"}

    def _running(self) -> EntityLoop:
        loop = getattr(self, "_loop", None)
        if not isinstance(loop, EntityLoop):
            text = (
                f"{self._title} has a key and a node only from init on, and only if a call through ref(key) started it"
            )
            raise NoNode(f"{text}. {USE_TEST_KIT}")
        return loop

    if TYPE_CHECKING:

        def _itself(self) -> Self: ...


@lru_cache(maxsize=1024)
def _handle_class(server: type, has_id: bool) -> type[Any]:
    kind_of(server)  # It raises for a class without a kind.
    return atomic_handle_class(server, has_id)


def kind_of(server: type) -> str:
    """The kind of a subclass of ``Entity``."""
    kind = getattr(server, "kind", None)
    if not isinstance(kind, str):
        raise ConfigError(f'{server.__name__} has no kind: add `kind = "{server.__name__.lower()}"` to the class')
    return kind
