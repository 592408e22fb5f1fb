"""The functions with which an Erlang or Elixir developer first tries a node. An export of the program replaces each."""

from __future__ import annotations

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import RemoteError
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.term.types import Atom, Pid


def export_erlang_functions(context: ServiceContext, overlay: Overlay) -> None:
    def nodes() -> list[Atom]:
        return [node for node, channel in context.channels.items() if channel.is_published]

    def whereis(name: object) -> Pid | Atom:
        if not isinstance(name, str | bool | None):  # Three atoms arrive as Python's constants.
            raise RemoteError("error", Atom("badarg"))
        process = context.runtime.find_name(name) if isinstance(name, str) else None
        return Atom("undefined") if process is None else process.pid

    def is_process_alive(pid: object) -> bool:
        if not isinstance(pid, Pid) or pid.node != context.name:
            raise RemoteError("error", Atom("badarg"))
        return context.runtime.runs(pid)

    serve = context.exports.serve
    serve(lambda: context.name, "erlang", "node")
    serve(nodes, "erlang", "nodes")
    serve(whereis, "erlang", "whereis")
    serve(is_process_alive, "erlang", "is_process_alive")
    serve(is_process_alive, "Elixir.Process", "alive?")
    serve(lambda: overlay.active, "barrel_p2p", "active_view")
