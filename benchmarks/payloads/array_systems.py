"""The data of models, and three ways to call with it. A server answers None with the data, and the data with None."""

import asyncio
import pickle
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy

from barrel_p2p import GenServer, method, via
from benchmarks.payloads.rivals import GRPC_OPTIONS, HAS_GRPC
from benchmarks.payloads.server import SERVER, new_node

TIMEOUT_S: Final = 120
POOL: Final = via("pool", "model")

Call = Callable[[Any], Awaitable[Any]]


@dataclass
class Detections:
    boxes: numpy.ndarray
    masks: numpy.ndarray
    scores: numpy.ndarray


class Work(NamedTuple):
    kind: Any
    make: Callable[[], Any]  # It must free no large buffer.
    is_reply: bool = False
    at_once: int = 1


def _floats(*shape: int) -> numpy.ndarray:
    return numpy.random.default_rng(1).random(shape, "float32")


WORKS: Final = {
    "an image of 600 kB": Work(numpy.ndarray, lambda: _floats(3, 224, 224)),
    "a batch of 19 MB": Work(numpy.ndarray, lambda: _floats(32, 3, 224, 224)),
    "a dataclass of arrays, 6.6 MB": Work(
        Detections, lambda: Detections(_floats(100, 4), _floats(100, 128, 128), _floats(100)), is_reply=True
    ),
    "32 lists of 1,536 floats": Work(
        list[list[float]], lambda: [_floats(1536).tolist() for _ in range(32)], is_reply=True
    ),
    "each of 300 images at once": Work(numpy.ndarray, lambda: _floats(3, 224, 224), at_once=300),
}


@cache
def value_of(work: str) -> Any:
    return WORKS[work].make()


@dataclass
class System:
    work: str
    directory: Path
    server_address: str

    def answer(self, request: Any) -> Any:
        return value_of(self.work) if request is None else None


class Ours(System):
    """A typed, concurrent method of a pool."""

    is_installed = True

    def _model(self) -> Any:
        kind = WORKS[self.work].kind
        answer = self.answer

        class Model(GenServer):
            @method(concurrent=True)
            async def run(self, request: kind | None) -> kind | None:
                return answer(request)

        return Model

    async def serve(self, stack: AsyncExitStack) -> int:
        node = await stack.enter_async_context(new_node(SERVER, str(self.directory), self.server_address))
        await self._model().start(name=POOL)
        return node.listen_address[1]

    async def connect(self, stack: AsyncExitStack, port: int, address: str) -> Call:
        node = await stack.enter_async_context(new_node("client@127.0.0.1", str(self.directory), address))
        await node.join(SERVER, (self.server_address, port))
        return self._model().at(POOL, timeout=TIMEOUT_S).run


class Grpc(System):
    """``grpc.aio`` with TLS and protobuf. The program gets its own objects."""

    is_installed = HAS_GRPC

    async def serve(self, stack: AsyncExitStack) -> int:
        import grpc

        async def run(request: list[Any], context: Any) -> Any:
            return [self.answer(*request)]

        methods = {"run": grpc.unary_unary_rpc_method_handler(run, _from_protobuf, _to_protobuf)}
        server = grpc.aio.server(
            handlers=[grpc.method_handlers_generic_handler("model", methods)], options=GRPC_OPTIONS
        )
        pair = [(self.directory / name).read_bytes() for name in ("key", "certificate")]
        port = server.add_secure_port(f"{self.server_address}:0", grpc.ssl_server_credentials([pair]))
        await server.start()
        stack.push_async_callback(server.stop, 0)
        return port

    async def connect(self, stack: AsyncExitStack, port: int, address: str) -> Call:
        import grpc

        trust = grpc.ssl_channel_credentials((self.directory / "ca").read_bytes())
        channel = grpc.aio.secure_channel(f"{self.server_address}:{port}", trust, GRPC_OPTIONS)
        stack.push_async_callback(channel.close)
        run = channel.unary_unary("/model/run", _to_protobuf, _from_protobuf)

        async def call(request: Any) -> Any:
            (reply,) = await run([request])  # gRPC takes a bare None for a failure.
            return reply

        return call


@cache
def _message_class() -> Any:
    from google.protobuf import descriptor_pb2, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="tensors", syntax="proto3")
    fields = file.message_type.add(name="Tensor").field
    fields.add(name="dtype", number=1, type="TYPE_STRING")
    fields.add(name="data", number=2, type="TYPE_BYTES")
    fields.add(name="shape", number=3, type="TYPE_INT64", label="LABEL_REPEATED")
    fields.add(name="vector", number=4, type="TYPE_DOUBLE", label="LABEL_REPEATED")
    file.message_type.add(name="Tensors").field.add(name="parts", number=1, type_name="Tensor", label="LABEL_REPEATED")
    return message_factory.GetMessages([file])["Tensors"]


def _to_protobuf(boxed: list[Any]) -> bytes:
    (value,) = boxed
    message = _message_class()()
    if isinstance(value, list):
        for vector in value:
            message.parts.add(vector=vector)
    elif value is not None:
        for array in vars(value).values() if isinstance(value, Detections) else [value]:
            message.parts.add(dtype=array.dtype.str, shape=array.shape, data=array.tobytes())
    return message.SerializeToString()


def _from_protobuf(packed: bytes) -> list[Any]:
    parts = _message_class().FromString(packed).parts
    if not parts:
        return [None]
    if not parts[0].dtype:
        return [[part.vector[:] for part in parts]]
    arrays = [numpy.ndarray(part.shape, part.dtype, part.data) for part in parts]
    return arrays if len(arrays) == 1 else [Detections(*arrays)]


class Zmq(System):
    """The floor: pyzmq with pickle's protocol 5 neither encrypts nor copies an array."""

    is_installed = find_spec("zmq") is not None

    def _open(self, stack: AsyncExitStack) -> None:
        import zmq.asyncio

        self._socket = zmq.asyncio.Context.instance().socket(zmq.PAIR)
        stack.callback(self._socket.close, 0)

    async def _send(self, value: Any) -> None:
        buffers: list[pickle.PickleBuffer] = []
        head = pickle.dumps(value, 5, buffer_callback=buffers.append)
        await self._socket.send_multipart([head, *buffers], copy=False)

    async def _receive(self) -> Any:
        head, *buffers = await self._socket.recv_multipart(copy=False)
        return pickle.loads(head, buffers=buffers)

    async def serve(self, stack: AsyncExitStack) -> int:
        async def answer_all() -> None:
            while True:
                await self._send(self.answer(await self._receive()))

        self._open(stack)
        stack.callback(asyncio.create_task(answer_all()).cancel)
        return self._socket.bind_to_random_port(f"tcp://{self.server_address}")

    async def connect(self, stack: AsyncExitStack, port: int, address: str) -> Call:
        async def call(request: Any) -> Any:
            await self._send(request)
            return await self._receive()

        self._open(stack)
        self._socket.connect(f"tcp://{self.server_address}:{port}")
        return call


SYSTEMS: Final = {"ours": Ours, "grpc": Grpc, "zmq": Zmq}
