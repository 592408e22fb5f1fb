"""A channel layer for Django Channels. It needs the extra ``channels``."""

from __future__ import annotations

import re
import weakref
from collections.abc import Mapping
from typing import Any, Final

from channels import exceptions
from channels.layers import BaseChannelLayer
from msgspec import msgpack

from barrel_p2p.contrib.layer import Layer

__all__ = ["ChannelLayer"]

#: Bytes of an encoded message. The specification asks for 1 MB of JSON, where a float takes less than half the room.
MAX_MESSAGE: Final = 3 << 20

_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc]
    """Connects the workers of a Django site with each other, in place of Redis.

    ::

        CHANNEL_LAYERS = {
            "default": {
                "BACKEND": "barrel_p2p.contrib.channels.ChannelLayer",
                "CONFIG": {"name": "web-{slot}@127.0.0.1", "slots": 8},
            }
        }

    Args:
        name: The name of each worker's node. Without it, each worker is a client, and needs ``contact_nodes``.
        prefix: Separates layers that share a cluster.
        expiry: Seconds after which an unread message is dropped.
        group_expiry: Seconds after its latest ``group_add`` at which a channel leaves a group.
        capacity: The number of unread messages at which a channel is full.
        channel_capacity: Other capacities, by glob or compiled pattern of the channel's name.
        options: The options of ``Node``.

    Raises:
        ConfigError: An option is invalid, or the workers could not find each other.
    """

    MAX_NAME_LENGTH = 101
    """The name of a channel or a group must be shorter than this. The specification asks for 100 characters."""
    extensions = ["groups", "flush"]  # noqa: RUF012 - the specification asks for a list
    """The optional parts of the channel layer specification that this layer implements."""
    ChannelFull = exceptions.ChannelFull
    """The exception that ``send`` raises if the channel has reached its capacity."""
    MessageTooLarge = exceptions.MessageTooLarge
    """The exception for a message that is too large to send."""

    def __init__(
        self,
        name: str | None = None,
        *,
        prefix: str = "asgi",
        expiry: float = 60,
        group_expiry: float = 86_400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(expiry=expiry, capacity=capacity)
        self.channel_capacity = self.compile_capacities(channel_capacity or {})
        """Pairs of a compiled pattern and the capacity of the channels whose names match it."""
        self.group_expiry = group_expiry
        """Seconds after its latest ``group_add`` at which a channel leaves a group."""
        owner = weakref.ref(self)

        def capacity_of(channel: str) -> int:
            return capacity if (layer := owner()) is None else layer.get_capacity(channel)

        self._layer = Layer(self, name, options, prefix, capacity_of, expiry=expiry, group_expiry=group_expiry)

    async def new_channel(self, prefix: str = "specific") -> str:
        return await self._layer.new_channel(prefix)

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        self.require_valid_channel_name(channel)
        if not await self._layer.send(channel, _encode(message)):
            raise exceptions.ChannelFull(channel)

    async def receive(self, channel: str) -> dict[str, Any]:
        self.require_valid_channel_name(channel)
        message: dict[str, Any] = msgpack.decode(await self._layer.receive(channel))
        return message

    async def group_add(self, group: str, channel: str) -> None:
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await self._layer.group_add(group, channel)

    async def group_discard(self, group: str, channel: str) -> None:
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        await self._layer.group_discard(group, channel)

    async def group_send(self, group: str, message: dict[str, Any]) -> None:
        self.require_valid_group_name(group)
        await self._layer.group_send(group, _encode(message))

    async def flush(self) -> None:
        await self._layer.flush()

    async def close(self) -> None:
        """Stop the node, which ends its channels. So does dropping the layer, or the end of the main thread."""
        await self._layer.close()


def _encode(message: dict[str, Any]) -> bytes:
    if not isinstance(message, dict):
        raise TypeError(f"a message is a dict, not {message!r:.80}")
    data = msgpack.encode(_shown(message), enc_hook=_plain)
    if len(data) > MAX_MESSAGE:
        raise exceptions.MessageTooLarge(f"the message has {len(data)} bytes, and at most {MAX_MESSAGE} are allowed")
    return data


def _shown(value: object) -> object:
    """Read containers through their methods. msgspec reads the base class, which is empty in Django's ``ErrorList``."""
    if isinstance(value, dict):
        if type(value) is dict and _SCALARS.issuperset(map(type, value.values())):
            return value
        shown = dict(value.items())
        for key, item in shown.items():
            shown[key] = _shown(item)
        return shown
    if isinstance(value, (list, tuple)):
        if type(value) is list and _SCALARS.issuperset(map(type, value)):
            return value
        return list(map(_shown, value))
    return value


def _plain(value: object) -> str | bytes | int | float:
    """The value of a subclass, without its own conversions. Templates return such a text, and NumPy such a number."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, (bytes, bytearray)):
        return bytes(memoryview(value))
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    raise TypeError(f"a message can't contain {value!r:.80}: use texts, bytes, numbers, lists and dicts")
