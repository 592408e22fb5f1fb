"""Native records go to the nodes that know them, and cost no other node its connection."""

from __future__ import annotations

from typing import Any

import pytest

from barrel_p2p import EncodeError, GenServer, NativeRecord, Node, call
from harness.erlang.beside_erlang import PY
from harness.erlang.nodes import Erlang

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]

POINT = NativeRecord("shop", "point", {"x": 1, "y": [b"a"]})


async def test_a_record_goes_only_to_a_node_that_knows_it(node: Node, erlang: Erlang) -> None:
    node.export(lambda value: value, module="py", name="same")
    if await erlang.ask("list_to_integer(erlang:system_info(otp_release)) >= 29.") == "true":
        record = 'records:create(shop, point, [{x, 1}, {y, [<<"a">>]}], #{is_exported => false})'
        terms = f"(fun(R) -> [R, #{{R => R}}, fun() -> R end] end)({record})"
        assert await erlang.ask(f"(fun(T) -> erpc:call('{PY}', py, same, [T]) =:= T end)({terms}).") == "true"
        assert await node.rpc(erlang.name, "records", "get", [POINT.names[1], POINT]) == [b"a"]
        assert await node.rpc(erlang.name, "erlang", "hd", [[POINT]]) == POINT
    else:
        for _ in ("while the call waits for the connection", "on the connection"):
            with pytest.raises(EncodeError, match="before OTP 29"):
                await node.rpc(erlang.name, "erlang", "hd", [[POINT]])
        assert await erlang.ask("nodes(connected).") == f"['{PY}']"


class Points(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> NativeRecord:
        return POINT


async def test_a_server_outlives_a_caller_that_knows_no_records(node: Node, erlang: Erlang) -> None:
    points = await Points.start(name="points")
    reply = await erlang.ask(f"gen_server:call({{points, '{PY}'}}, get, 60000).")
    assert reply.startswith(("#shop:point{", "{error,"))
    assert await call(points, "get") == POINT
