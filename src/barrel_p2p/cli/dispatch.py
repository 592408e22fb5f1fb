"""Finds a command, runs it, and reports an error in one line with an exit status."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext
from importlib import import_module

from barrel_p2p import Atom, AuthError, BarrelError, ConfigError, HandshakeError, NodeDown, NotConnected
from barrel_p2p.cli.advice import with_commands
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.exits import FAILED, NOT_CONNECTED, OK, USAGE, Usage
from barrel_p2p.node.config import nearest
from barrel_p2p.support.platform.shell import quoted
from barrel_p2p.support.platform.termination import Termination
from barrel_p2p.support.shown import printable


def run(words: list[str], modules: Mapping[str, str], *, imported: Callable[[], None], is_program: bool = False) -> int:
    """Run the command that ``words`` begin with, and return its exit status.

    Args:
        modules: The module of each command.
        imported: Called when the command's module is loaded.
        is_program: The process is ours, and so are its signals.
    """
    arguments = argparse.Namespace()
    try:
        name, rest = _command(words, modules)
        module = import_module(f"barrel_p2p.cli.{modules[name]}")
        imported()
        parser: Parser = module.parser(name)
        arguments = parser.read(rest)
        termination = Termination()
        with termination if is_program and name != "start" else nullcontext():  # A node has its own orderly stop.
            result = module.run(arguments)
            status: int | None = asyncio.run(termination.cancellable(result)) if asyncio.iscoroutine(result) else result
        return OK if status is None else status
    except (Usage, ConfigError) as error:
        return _complain(error, USAGE)
    except (NotConnected, AuthError, HandshakeError, NodeDown) as error:
        text = with_commands(str(error))
        return _complain("\n".join([text, *_hints(error, arguments)]), NOT_CONNECTED)
    except BarrelError as error:
        return _complain(error, FAILED)


def _hints(error: BarrelError, arguments: argparse.Namespace) -> Iterator[str]:
    """What to try after a failed connection. The node options aren't repeated, because they may be secrets."""
    own_name = getattr(arguments, "own_name", None)
    if isinstance(error, AuthError) and error.reason == "rejected:untrusted_key" and own_name is None:
        yield "if this command's key is pinned there under a name, add --as NAME"
        yield "if the cluster has a secret, add --cluster-secret-file FILE"
    target = getattr(arguments, "node", "NODE")
    if isinstance(error, NodeDown):  # An instance of a service may run on another node.
        match error.reason:
            case (_, Atom() as lost):
                target = lost
    command = f"barrel doctor {quoted(target)}"
    if own_name is not None:
        command += f" --as {quoted(own_name)}"
    yield f"run `{command}` with the same node options, such as the cookie, to find out why"


def _command(words: list[str], known: Mapping[str, str]) -> tuple[str, list[str]]:
    for size in (2, 1):
        name = " ".join(words[:size])
        if name in known:
            return name, words[size:]
    group = [name for name in known if name.startswith(words[0] + " ")]
    if group:
        raise Usage(f"barrel {words[0]} needs one more word: {', '.join(group)}")
    word = words[0].partition("=")[0]  # the value may be a secret
    raise Usage(f"there is no command {word!r}{nearest(word, known)}")


def _complain(error: Exception | str, status: int) -> int:
    print("barrel: " + "\n".join(map(printable, str(error).split("\n"))), file=sys.stderr)
    return status
