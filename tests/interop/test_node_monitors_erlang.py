"""``monitor_nodes`` beside Erlang nodes: it tells what OTP's own tells in the same story."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from barrel_p2p import receive
from harness.erlang.beside_erlang import PY, beside_erlang
from harness.erlang.nodes import Epmd, Erlang
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]

ON = "net_kernel:monitor_nodes(true, #{node_type => all, nodedown_reason => true})."
NO_MESH = ("-connect_all", "false")  # else ``global`` would connect and disconnect the three nodes as well
TOLD = "(fun() -> receive {W, '%s', Info} -> {W, lists:sort(maps:to_list(Info))} after 10000 -> none end end)()."


@pytest.mark.parametrize("kind", ["visible", "hidden"])
async def test_it_tells_what_otp_tells(epmd: Epmd, tmp_path: Path, kind: str) -> None:
    async with beside_erlang(epmd, tmp_path, *NO_MESH, published=True) as (node, erlang):
        with Erlang(epmd, "other", *NO_MESH, *(["-hidden"] if kind == "hidden" else [])) as other:
            assert await erlang.ask(ON) == "ok"
            node.monitor_nodes(node_type="all", nodedown_reason=True)

            async def both_tell(what: str, reason: str | None = None) -> None:
                info = {"node_type": kind} | ({} if reason is None else {"nodedown_reason": reason})
                assert await receive(timeout=10) == (what, other.name, info)
                pairs = ",".join(f"{{{key},{value}}}" for key, value in sorted(info.items()))
                assert await erlang.ask(TOLD % other.name) == f"{{{what},[{pairs}]}}"

            async def both_connect() -> None:
                await node.connect(other.name)
                assert await erlang.ask(f"net_kernel:connect_node('{other.name}').") == "true"
                await both_tell("nodeup")

            await both_connect()
            node.disconnect(other.name)
            assert await erlang.ask(f"erlang:disconnect_node('{other.name}').") == "true"
            await both_tell("nodedown", "disconnect")
            await both_connect()
            await other.ask(f"[erlang:disconnect_node(N) || N <- ['{PY}', '{erlang.name}']], ok.")
            await both_tell("nodedown", "connection_closed")
            await both_connect()
            other.signal(signal.SIGKILL)
            await both_tell("nodedown", "connection_closed")


async def test_monitor_node_connects_and_reports_the_loss(epmd: Epmd, tmp_path: Path) -> None:
    async with beside_erlang(epmd, tmp_path, *NO_MESH) as (node, _):
        with Erlang(epmd, "other", *NO_MESH) as other:
            assert await other.ask("ok.") == "ok"
            node.monitor_node(other.name)
            await until(lambda: other.name in node.nodes())
            other.signal(signal.SIGKILL)
            assert await receive(timeout=10) == ("nodedown", other.name)
