"""``barrel call NODE MODULE FUNCTION ARGS...``: call a function on a node and print the result."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from barrel_p2p import Atom, RemoteError, call, via
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import Client, client_parser, open_client
from barrel_p2p.cli.exits import FAILED, OK, Usage
from barrel_p2p.cli.terms import argument, as_json, show
from barrel_p2p.node.client import await_services_and_groups
from barrel_p2p.support.shown import printable

TEXT = """\
Call MODULE:FUNCTION(ARG, ...) on a node and print the result. A Python node runs only functions that it exports. An
Erlang node runs any function. With --server, send a request to a GenServer and print its answer. With --service,
join the cluster through NODE, and send the request to any instance of a service.

Each ARG is a JSON value. In addition, :ok is an atom, (1, 2) a tuple and b"raw" a binary. A string needs its own
quotes: '"hello"'. The result is printed in the same notation.

Exit status: 0 with a result, 1 if the function failed or timed out, 2 wrong usage, 3 no connection.
"""
EXAMPLES = (
    "barrel call bob@127.0.0.1 math sqrt 2",
    """barrel call bob@127.0.0.1 shop price '"apples"' 3""",
    """barrel call bob@127.0.0.1 --server counter '"inc"'""",
    """barrel call bob@127.0.0.1 --service prices '(:quote, "tea", 3)'""",
    "barrel call erl@127.0.0.1 lists reverse '[1, 2, 3]'",
    "barrel call erl@127.0.0.1 application get_env :kernel :logger_level --json",
)


def parser(name: str) -> Parser:
    made = client_parser(name, TEXT, EXAMPLES)
    made.add_argument(
        "words",
        metavar="WORD",
        nargs="+",
        help='MODULE FUNCTION ARG..., or the request to a server; an ARG is JSON, an :atom, a (tuple) or b"bytes"',
    )
    made.add_argument("--server", metavar="NAME", help="call the GenServer that is registered under this name")
    made.add_argument("--service", metavar="NAME", help="call any instance of this service; :NAME is an atom")
    made.add_argument("--timeout", metavar="SECONDS", type=float, default=5.0, help="wait this long for a result (5)")
    made.add_argument("--json", action="store_true", help="print strict JSON: atoms and binaries become strings")
    return made


async def run(arguments: argparse.Namespace) -> int:
    words = arguments.words
    if arguments.server is not None and arguments.service is not None:
        raise Usage("barrel call: use either --server or --service")
    is_request = arguments.server is not None or arguments.service is not None
    if is_request and len(words) != 1:
        option = "--server" if arguments.service is None else "--service"
        raise Usage(f"barrel call: {option} takes one request: write a list or a tuple for several values")
    if not is_request and len(words) < 2:
        raise Usage("barrel call: a MODULE and a FUNCTION are needed, or --server NAME and a request")
    texts = words if is_request else words[2:]
    args = [argument(text, f"barrel call: argument {number}") for number, text in enumerate(texts, 1)]
    sys.set_int_max_str_digits(0)  # the result may be an integer of any length, and is printed whole
    async with open_client(arguments, joins=arguments.service is not None) as client:
        if arguments.service is not None:
            result = await _call_service(client, arguments.service, args[0], arguments.timeout)
        elif arguments.server is not None:
            result = await call((arguments.server, client.target), args[0], timeout=arguments.timeout)
        else:
            module, function = arguments.words[:2]
            try:
                result = await client.node.rpc(client.target, module, function, args, timeout=arguments.timeout)
            except RemoteError as error:
                print(_failure(error, f"{module}:{function}/{len(args)}", client.target), file=sys.stderr)
                return FAILED
    print(as_json(result) if arguments.json else show(result))
    return OK


async def _call_service(client: Client, name: str, request: Any, timeout: float) -> Any:
    await client.node.join(client.target)
    await await_services_and_groups(client.node)
    if name.startswith(":"):
        name = Atom(name[1:])
    return await call(via("pool", name), request, timeout)


def _failure(error: RemoteError, called: str, node: str) -> str:
    """A remote error as text: kind, reason, and one line for each frame of the stack."""
    lines = [f"barrel: {called} on {node} failed"]
    if error.kind == "error" and error.reason == "undef":
        lines[0] = f"barrel: {node} has no {called}; a Python node runs only what it exports (node.export)"
    lines.append(f"  kind    {printable(error.kind)}")
    match error.reason:
        case (Atom("exception"), str(kind) | bytes(kind), str(text) | bytes(text)):
            lines.append(f"  reason  {printable(f'{_text(kind)}: {_text(text)}')}")
        case reason:
            lines.append(f"  reason  {show(reason, 100, 10)}")
    if isinstance(error.stack, list) and error.stack:
        lines.append("  stack")
        lines += [f"    {_frame(frame)}" for frame in error.stack]
    elif error.stack:
        lines.append(f"  stack   {show(error.stack, 100, 10)}")
    return "\n".join(lines)


def _frame(frame: Any) -> str:
    """``{Module, Function, Arity or Args, [{file, ...}, {line, ...}]}`` as ``module:function (file:line)``."""
    match frame:
        case (str(module), str(function), int() | list() as arity, list(places)):
            known = {str(place[0]): place[1] for place in places if isinstance(place, tuple) and len(place) == 2}
            count = f"/{arity if isinstance(arity, int) else len(arity)}" if arity else ""
            file = known.get("file")
            where = f" ({_text(file)}:{known.get('line', '?')})" if file else ""
            return printable(f"{module}:{function}{count}{where}")
    return show(frame)


def _text(value: Any) -> str:
    """A string in any of Erlang's forms: a binary, a list of character codes, or an atom."""
    if isinstance(value, list) and all(isinstance(code, int) for code in value):
        value = bytes(code if 0 <= code < 256 else 63 for code in value)
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
