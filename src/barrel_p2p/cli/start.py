"""``barrel start NAME``: run a node until it gets SIGINT or SIGTERM, or until its app ends."""

from __future__ import annotations

import argparse
import functools
import importlib
import inspect
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from barrel_p2p import Atom, Entity, Exit, Node, receive
from barrel_p2p.cli import logs
from barrel_p2p.cli.arguments import Parser, given
from barrel_p2p.cli.exits import FAILED, OK, Usage
from barrel_p2p.cli.terms import show
from barrel_p2p.node.config import SECRETS, CommandOptions, check_options, nearest
from barrel_p2p.node.program import Main, run_node
from barrel_p2p.options import Options
from barrel_p2p.process.current import current_process
from barrel_p2p.process.reasons import user_traceback
from barrel_p2p.term.node_name import file_name_of

TEXT = """\
Run a node until Ctrl-C or SIGTERM.

With --app module:function it also runs your `async def function(node)` as a process of the node. The module is searched
in the working directory and among the installed packages. The node stops when the function ends. The exit status is 0,
the number that the function returns, or 1 if it crashes.

With --app module:Class the node hosts that subclass of Entity. Separate several classes with commas, as in
shop:Cart,Order,billing:Account.
"""
EXAMPLES = (
    "barrel start bob@127.0.0.1",
    "barrel start bob@10.0.0.2 --listen-port 9100 --cluster-secret-file cluster-secret",
    "barrel start bob@10.0.0.2 --config node.toml --app shop:main --log-level warning",
)
App = Callable[[Node], Awaitable[Any]]

log = logging.getLogger("barrel_p2p.start")


def parser(name: str) -> Parser:
    made = Parser(name, TEXT, EXAMPLES)
    made.add_argument("name", metavar="NAME", nargs="?", help="the node's name, such as bob@127.0.0.1")
    made.add_settings(lambda option: option != "name")
    return made


def run(arguments: argparse.Namespace) -> int:
    found = given(arguments)
    options = check_options(found)
    values = {name: entry.value for name, entry in found.items()}
    command = CommandOptions(**{n: v for n, v in values.items() if n in CommandOptions.__dataclass_fields__})
    name = arguments.name or command.name
    if name is None:
        raise Usage("barrel start: the node needs a name, such as barrel start bob@127.0.0.1")
    node = Node(name, **{n: v for n, v in values.items() if n in Options.__dataclass_fields__})
    app = _find_app(command.app, found["app"].source) if command.app is not None else None
    logs.set_up("warning" if command.log_level in ("debug", "info") else command.log_level, as_json=command.json_logs)
    for secret in SECRETS & found.keys():
        argument = f"--{secret.replace('_', '-')}"
        if found[secret].source == argument:
            file = f"{argument}-file or " if f"{secret}_file" in Options.__dataclass_fields__ else ""
            log.warning(
                "other users of this machine can see the argument %s: use %sBARREL_%s", argument, file, secret.upper()
            )
    return _serve(node, options, command, app)


# --- the app ----------------------------------------------------------------------------------------------------------


def _find_app(paths: str, source: str) -> App:
    found: dict[str, Any] = {}
    module_name = ""
    for part in map(str.strip, paths.split(",")):
        path = f"{module_name}:{part}" if module_name and ":" not in part else part
        found[path] = _find(path, source)
        module_name = path.partition(":")[0]
    others = [path for path, each in found.items() if not (isinstance(each, type) and issubclass(each, Entity))]
    if not others:
        return _hosting(list(found.values()))
    if len(found) > 1:
        raise Usage(f"{source}: {others[0]} is no subclass of Entity, and only such classes can be listed together")
    app: App = found[path]
    if not inspect.iscoroutinefunction(app):
        name = path.partition(":")[2]
        raise Usage(f"{source}: {path} must be an `async def {name}(node)`, not {app!r:.60}. Or name an Entity's class")
    return app


def _find(path: str, source: str) -> Any:
    module_name, colon, function_name = path.partition(":")
    if not colon or not module_name or not function_name:
        raise Usage(f"{source}: {path!r} must be module:function, such as shop:main")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise  # the module exists, but one of its imports does not
        raise Usage(
            f"{source}: there is no module {error.name!r} in {os.getcwd()} or among the installed packages"
        ) from None
    function = getattr(module, function_name, None)
    if function is None:
        known = [
            name
            for name, value in vars(module).items()  # without its imports, such as receive and sleep
            if inspect.iscoroutinefunction(value) and f"{value.__module__}.".startswith(f"{module.__name__}.")
        ]
        hint = nearest(function_name, known) if known else ", nor any async function"
        raise Usage(f"{source}: module {module_name} has no {function_name!r}{hint}")
    return function


def _hosting(kinds: list[type[Entity]]) -> App:
    async def host(node: Node) -> None:
        for kind in kinds:
            node.entities.register(kind)
        while True:
            await receive()

    return host


def _guarded(app: App) -> Main[int]:
    """The app as a function that returns the exit status of the command."""

    @functools.wraps(app)
    async def main(node: Node) -> int:
        current_process().handler = app  # the log names its file if it blocks the event loop
        status = await status_of(node)
        if status != OK:
            log.error("the app has failed, so the exit status is %d", status)
            node._report_failure()
        return status

    async def status_of(node: Node) -> int:
        try:
            return _status(await app(node))
        except Exit:
            raise
        except SystemExit as error:
            return _status(error.code)
        except Exception as error:
            log.error("the app crashed: %r", error, exc_info=user_traceback(error))
            return FAILED

    return main


def _short(reason: Any) -> str:
    """An exit reason without the stack, which is in the log already."""
    match reason:
        case ((Atom("exception"), str(kind), str(text)), list()):
            return f"{kind}: {text}"
    return show(reason)


def _status(result: Any) -> int:
    match result:
        case False:
            return FAILED
        case int() if result is not True:
            return int(result) & 0xFF
        case str():
            print(f"barrel: {result}", file=sys.stderr)  # as sys.exit("text") does
            return FAILED
    return OK


# --- the node ---------------------------------------------------------------------------------------------------------


def _serve(node: Node, options: Options, command: CommandOptions, app: App | None) -> int:
    data_dir = Path(options.data_dir) if options.data_dir is not None else Path("data") / file_name_of(node.name)
    is_new = not options.derives_keys and options.slots is None and not (data_dir / "keys" / "node.key").exists()

    def up() -> None:
        _announce(node, options, Path(node.options.data_dir or data_dir), is_new, as_json=command.json_logs)
        logging.getLogger().setLevel(command.log_level.upper())

    try:
        return run_node(node, app and _guarded(app), up=up) or OK
    except Exit as error:
        log.error("%s stops: its app %s ended with reason %s", node.name, command.app, _short(error.reason))
        return FAILED


def _announce(node: Node, options: Options, data_dir: Path, is_new: bool, *, as_json: bool) -> None:
    host, port = node.listen_address
    transport = "UDP" if options.proto_dist == "barrel_p2p" else "TCP"
    key = node.keys.fingerprint if getattr(node, "keys", None) is not None else None
    if as_json:
        log.setLevel(logging.INFO)
        details = {"node": node.name, "host": host, "port": port, "fingerprint": key, "proto_dist": options.proto_dist}
        log.info("%s is up", node.name, extra=details)
    else:
        print(f"{node.name} is up, carrier {options.proto_dist}")
        print(f"  address  {host}:{port} ({transport})")
        if key is not None:
            print(f"  key      {key}{' (new)' if is_new else ''}")
        print(f"  data     {data_dir}", flush=True)
