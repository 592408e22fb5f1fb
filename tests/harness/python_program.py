"""The program of ``harness.python.Python``."""

import ast
import asyncio
import inspect
import json
import logging
import sys
from typing import Any

import barrel_p2p
from barrel_p2p import Node


async def evaluate(code: str, names: dict[str, Any]) -> Any:
    try:
        tree = compile(code, "<test>", "eval", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    except SyntaxError:
        tree = compile(code, "<test>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    value = eval(tree, names)
    return await value if inspect.iscoroutine(value) else value


async def main() -> None:
    logging.basicConfig(level="ERROR", stream=sys.stderr)
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    options = json.loads(sys.argv[1])
    options["peers"] = {name: tuple(address) for name, address in options.get("peers", {}).items()}
    async with Node(**options) as node:
        names = {name: getattr(barrel_p2p, name) for name in barrel_p2p.__all__} | {"asyncio": asyncio, "node": node}
        print("ready", flush=True)
        while line := await lines.readline():
            try:
                value = await evaluate(json.loads(line), names)
                print("=", "" if value is None else value, flush=True)
            except Exception as error:
                print("!", repr(error), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
