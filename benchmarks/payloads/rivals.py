"""How the rivals turn a payload into bytes and back."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cache, partial
from importlib.util import find_spec
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
import numpy

from benchmarks.payloads import data

HAS_GRPC: Final = all(map(find_spec, ("grpc", "google", "google.protobuf")))
GRPC_OPTIONS: Final = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
EPOCH: Final = datetime.fromtimestamp(0, UTC)
MICROSECOND: Final = timedelta(microseconds=1)


class Packer(NamedTuple):
    dump: Callable[[Any], bytes]
    load: Callable[[bytes], Any]


@cache
def packers(payload: str) -> dict[str, Packer]:
    """The rivals whose bytes travel in a call of ours. msgspec would lose the zone of a datetime."""
    kind = data.PAYLOADS[payload].item_type
    found = {"pickle": Packer(partial(pickle.dumps, protocol=5), pickle.loads)}
    if kind not in (numpy.ndarray, datetime, data.OrderModel, data.ChunkModel):
        found["msgspec"] = Packer(msgspec.msgpack.encode, msgspec.msgpack.Decoder(list[kind]).decode)
    return found


def protobuf(payload: str) -> Packer | None:
    """The messages of gRPC for orders and vectors. The program gets its own objects, as with the other systems."""
    kind = data.PAYLOADS[payload].item_type
    if not HAS_GRPC:
        return None
    if kind in (data.Order, data.OrderStruct, data.OrderModel):
        return _packer_of_rows(_order_to_row, partial(_order_from_row, kind))
    if kind in (data.Chunk, data.ChunkStruct, data.ChunkModel):
        return _packer_of_rows(_chunk_to_row, partial(_chunk_from_row, kind))
    return None


def _packer_of_rows(to_row: Callable[[Any], dict[str, Any]], from_row: Callable[[Any], Any]) -> Packer:
    message = _message_class()
    return Packer(
        dump=lambda items: message(rows=map(to_row, items)).SerializeToString(),
        load=lambda packed: list(map(from_row, message.FromString(packed).rows)),
    )


@cache
def _message_class() -> Any:
    """What ``protoc`` would make of a list of rows with the fields of both classes."""
    from google.protobuf import descriptor_pb2, message_factory

    types = {"id": "TYPE_BYTES", "at": "TYPE_INT64", "count": "TYPE_INT64", "vector": "TYPE_DOUBLE"}
    file = descriptor_pb2.FileDescriptorProto(name="rows", syntax="proto3")
    row = file.message_type.add(name="Row")
    for number, name in enumerate([*data.Order.__annotations__, *data.Chunk.__annotations__], 1):
        label = "LABEL_REPEATED" if name == "vector" else "LABEL_OPTIONAL"
        row.field.add(name=name, number=number, type=types.get(name, "TYPE_STRING"), label=label)
    rows = file.message_type.add(name="Rows")
    rows.field.add(name="rows", number=1, type_name="Row", label="LABEL_REPEATED")
    return message_factory.GetMessages([file])["Rows"]


def _order_to_row(order: data.Order) -> dict[str, Any]:
    return {
        "id": order.id.bytes,
        "at": (order.at - EPOCH) // MICROSECOND,
        "price": str(order.price),
        "status": order.status,
        "item": order.item,
        "count": order.count,
        "note": order.note,
    }


def _order_from_row(kind: type, row: Any) -> Any:
    return kind(
        id=UUID(bytes=row.id),
        at=EPOCH + row.at * MICROSECOND,
        price=Decimal(row.price),
        status=data.Status(row.status),
        item=row.item,
        count=row.count,
        note=row.note or None,
    )


def _chunk_to_row(chunk: data.Chunk) -> dict[str, Any]:
    return {"text": chunk.text, "vector": chunk.vector}


def _chunk_from_row(kind: type, row: Any) -> Any:
    return kind(text=row.text, vector=row.vector[:])
