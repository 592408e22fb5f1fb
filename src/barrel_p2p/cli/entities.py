"""``barrel entities``: manage entities and their saved states through one of their hosts."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from barrel_p2p import BarrelError, DecodeError
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.backup import Report, place
from barrel_p2p.cli.client import client_parser, open_client
from barrel_p2p.cli.exits import Usage
from barrel_p2p.cli.python_values import as_python
from barrel_p2p.cli.terms import as_json, parse, show
from barrel_p2p.entities.admin import backup, wire
from barrel_p2p.entities.admin.cluster.commands import Part, PartObserver
from barrel_p2p.entities.api import Entities
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.record.record import HOLD_MS
from barrel_p2p.observe.tables import time_text
from barrel_p2p.support.platform import terminal
from barrel_p2p.support.shown import printable
from barrel_p2p.term.codec import Codec

ACCESS = """

NODE is any {}. It must have this command in its admin_nodes: start it with --admin-nodes ops@10.0.0.9,
and run the command with --as ops@10.0.0.9.
"""
#: The text of each command, and the end of its example.
TEXTS = {
    "init": (
        "Let the hosts of a new cluster begin to save states. Only on loopback they do so alone. Run it once in the "
        "life of a cluster. All members remember it, also for later kinds.",
        "",
    ),
    "list": ("Print each key that has a saved state, one on a line.", ""),
    "show": (
        "Print where a key runs, its reminders and its saved state. A pipe gets only the state, in the notation of "
        "`barrel call`. Exit status 1: there is no state.",
        """ '"ann"'""",
    ),
    "restart": (
        "Replace the process of a key, and keep its state. A method that hangs is interrupted after two seconds.",
        """ '"ann"'""",
    ),
    "delete": ("Delete the saved state of a key, and end its process.", """ '"ann"'"""),
    "backup": (
        "Write a kind's states and reminders to a file on this machine. Entities keep running.",
        " carts.backup",
    ),
    "restore": (
        "Store the states of a backup. A key that has another state keeps it, unless --overwrite. The command then "
        "names the key, and ends with status 1.",
        " carts.backup",
    ),
    "hosts": ("List the hosts of a kind, also the missing ones.", ""),
    "forget-host": (
        "Give up on the missing hosts of a kind, because they are gone for good. The command says what may be lost, "
        "and asks before it changes anything.",
        " carol@10.0.0.3",
    ),
}
ONE_LINE = sys.maxsize
DETAILS_S = 5.0  # The timeout for a host's details. A silent host must not keep `show` from printing the state.


def parser(name: str) -> Parser:
    command = name.removeprefix("entities ")
    text, example = TEXTS[command]
    node, example = ("member", example) if command == "init" else ("host of the kind", f" cart{example}")
    made = client_parser(name, text + ACCESS.format(node), [f"barrel {name} bob@127.0.0.1{example}"])
    made.set_defaults(command=command)
    if command != "init":
        made.add_argument("kind", metavar="KIND", help="the kind of the entities")
    if command == "delete":
        made.add_argument("--reminders", action="store_true", help="remove the key's reminders too")
    if command in ("show", "restart", "delete"):
        made.add_argument("key", metavar="KEY", help="""as `barrel entities list` prints it: '"ann"', 42 or :main""")
    if command in ("list", "show"):
        made.add_argument("--json", action="store_true", help="print strict JSON: atoms and binaries become strings")
    if command in ("backup", "restore"):
        made.add_argument("file", metavar="FILE", help="the backup, or - for a pipe. restore also reads gzip")
    if command == "backup":
        made.add_argument("--overwrite", action="store_true", help="also replace a file that is not a backup of KIND")
    if command == "restore":
        made.add_argument("--overwrite", action="store_true", help="replace existing states, and end their processes")
    if command == "forget-host":
        made.add_argument("hosts", metavar="HOST", nargs="*", help="refuse unless exactly these hosts are missing")
        made.add_argument("--yes", action="store_true", help="don't ask, even if states may be lost")
    return made


async def run(arguments: argparse.Namespace) -> None:
    if "kind" in arguments and not 0 < len(arguments.kind) <= 100:
        raise Usage("barrel entities: KIND has 1 to 100 characters")
    if "key" in arguments:
        arguments.key = _key(arguments.key)
    if "file" in arguments:
        arguments.file = place(
            arguments.file, f"barrel entities {arguments.command}", writes=arguments.command == "backup"
        )
    sys.set_int_max_str_digits(0)  # a state is printed whole
    async with open_client(arguments) as client:
        await _COMMANDS[arguments.command](client.node.entities, arguments)


def _key(text: str) -> Any:
    try:
        return Key(parse(text)).term
    except ValueError as error:
        hint = f"""; for the string {text} write '"{text}"'""" if text.isprintable() and text[:1].isalnum() else ""
        raise Usage(f"barrel entities: KEY: {error}{hint}") from None


async def _init(entities: Entities, arguments: argparse.Namespace) -> None:
    is_new = await entities.init(through=arguments.node)
    print("the cluster is initialized" if is_new else "the cluster was initialized already")


async def _list(entities: Entities, arguments: argparse.Namespace) -> None:
    async for key in entities.keys(arguments.kind, through=arguments.node):
        print(as_json(key) if arguments.json else show(key, ONE_LINE))


async def _show(entities: Entities, arguments: argparse.Namespace) -> None:
    state = await entities.state(arguments.kind, arguments.key, raw=True, through=arguments.node)
    is_for_people = sys.stdout.isatty() and not arguments.json
    if not arguments.json:
        details = await asyncio.gather(_placement(entities, arguments), _reminders(entities, arguments))
        print(*map(printable, details[0] + details[1]), sep="\n", file=sys.stdout if is_for_people else sys.stderr)
    if state is None:
        raise BarrelError(f"{_entity(arguments)} has no saved state")
    try:
        state = Codec().decode(state)  # unlike ``decode_stored``, it needs no classes
    except DecodeError as error:
        print(f"barrel: the state can't be decoded, so these are its bytes: {printable(str(error))}", file=sys.stderr)
    if is_for_people:
        print(f"state     {as_python(state)}")
    else:
        print(as_json(state) if arguments.json else show(state))


async def _placement(entities: Entities, arguments: argparse.Namespace) -> list[str]:
    result = await _detail(entities, arguments, wire.Locate(Key(arguments.key).row()))
    text = result if isinstance(result, str) else f"runs on {result.runs_on}" if result.runs_on else "none"
    return [f"process   {text}"]


async def _reminders(entities: Entities, arguments: argparse.Namespace) -> list[str]:
    result = await _detail(entities, arguments, wire.RemindersOf(Key(arguments.key).row()))
    if isinstance(result, str):
        return [f"reminder  {result}"]
    held, now = "waits until a restore is complete", time.time()
    return [f"reminder  {name!r} {held if ms > HOLD_MS // 2 else _when(ms / 1000 - now)}" for name, ms in result.due]


async def _detail(entities: Entities, arguments: argparse.Namespace, request: wire.Request) -> wire.Result | str:
    try:
        async with asyncio.timeout(DETAILS_S):
            return await entities._admin.ask(arguments.kind, arguments.node, request)
    except TimeoutError:
        return f"unknown: no answer within {DETAILS_S:g} s"
    except BarrelError as error:
        return f"unknown: {error}"


def _when(seconds: float) -> str:
    return f"is due in {time_text(seconds)}" if seconds > 0 else f"has been due for {time_text(-seconds)}"


async def _restart(entities: Entities, arguments: argparse.Namespace) -> None:
    had_process = await entities.restart(arguments.kind, arguments.key, through=arguments.node)
    print(f"restarted {_entity(arguments)}" if had_process else f"{_entity(arguments)} has no process to restart")


async def _delete(entities: Entities, arguments: argparse.Namespace) -> None:
    had_state = await entities.delete(
        arguments.kind, arguments.key, reminders=arguments.reminders, through=arguments.node
    )
    print(f"deleted the state of {_entity(arguments)}" if had_state else f"{_entity(arguments)} had no saved state")
    if arguments.reminders:
        print("it has no reminders now")


async def _backup(entities: Entities, arguments: argparse.Namespace) -> None:
    kind, file = arguments.kind, arguments.file
    count = await backup.back_up(entities._admin, kind, file, arguments.node, overwrite=arguments.overwrite)
    is_piped = not isinstance(file, Path)
    print(
        f"{'the pipe' if is_piped else file}: {_states(count)} of {kind}", file=sys.stderr if is_piped else sys.stdout
    )


async def _restore(entities: Entities, arguments: argparse.Namespace) -> None:
    part, report = Part("kind", arguments.kind), Report("restored", sys.stdout)
    admin, seen = entities._admin, PartObserver(part, report)
    try:
        done = await backup.restore(
            admin, part.name, arguments.file, arguments.node, overwrite=arguments.overwrite, seen=seen
        )
    finally:
        report.clear()
    report.finished(part, done.written, done.skipped)
    report.require_nothing_skipped()


async def _hosts(entities: Entities, arguments: argparse.Namespace) -> None:
    hosts = await entities.hosts(arguments.kind, through=arguments.node)
    width = max((len(host.name) for host in hosts), default=0)
    for host in hosts:
        print(printable(f"{host.name:<{width}}  {host.status:<11}  {'voter' if host.votes else ''}".rstrip()))


async def _forget_host(entities: Entities, arguments: argparse.Namespace) -> None:
    kind, node = arguments.kind, arguments.node
    plan = await entities.forget_host(kind, *arguments.hosts, dry_run=True, through=node)
    print("\n".join(map(printable, plan.text.split("\n"))), flush=True)
    if not arguments.yes and not await _is_confirmed():
        raise BarrelError("nothing was done. Answer yes on a terminal, or pass --yes")
    # The host refuses if more hosts have gone, or a loss has become possible, while the operator was reading.
    await entities.forget_host(kind, *plan.hosts, accept_loss=plan.may_lose, through=node)
    print(printable(f"{kind} goes on without {', '.join(plan.hosts) or 'the lost states'}"))


async def _is_confirmed() -> bool:
    """Ask a person. The node keeps its connection meanwhile, and Ctrl-C works."""
    if sys.stdin is None or not sys.stdin.isatty():
        return False
    print("Go on? [yes/no] ", end="", flush=True)
    answer = await terminal.read_line()
    return answer.strip().lower() in ("y", "yes")


def _entity(arguments: argparse.Namespace) -> str:
    return f"{arguments.kind} {show(arguments.key, ONE_LINE)}"


def _states(count: int) -> str:
    return "1 state" if count == 1 else f"{count} states"


_COMMANDS: dict[str, Callable[[Entities, argparse.Namespace], Awaitable[None]]] = {
    "init": _init,
    "list": _list,
    "show": _show,
    "restart": _restart,
    "delete": _delete,
    "backup": _backup,
    "restore": _restore,
    "hosts": _hosts,
    "forget-host": _forget_host,
}
