"""``barrel``: shows the help, or runs a command."""

from __future__ import annotations

import contextlib
import errno
import gc
import io
import os
import sys
from collections.abc import Sequence

import barrel_p2p
from barrel_p2p.cli.exits import FAILED, OK, USAGE

#: Each command with its summary and the module that has its ``parser(name)`` and ``run(arguments)``, which may be
#: ``async``. ``run`` fails by raising an error. It may also return an exit status, if it has reported the failure.
COMMANDS = {
    "start": ("run a node", "start"),
    "ping": ("check that a node answers", "ping"),
    "call": ("call a function or a server on a node and print the result", "call"),
    "shell": ("open a Python prompt in the cluster of a node", "shell"),
    "top": ("monitor a node and its cluster", "top"),
    "dashboard": ("show a node and its cluster in the browser", "dashboard"),
    "graph": ("draw the cluster's overlay network as SVG", "graph"),
    "doctor": ("find out why a connection to a node fails", "doctor"),
    "sim": ("simulate a cluster of thousands of nodes", "sim"),
    "cookie": ("make a cookie that nobody can guess", "cookie"),
    "backup": ("write all saved data of a cluster to a file", "backup"),
    "restore": ("store a backup of a cluster", "backup"),
    "entities init": ("let a new cluster save states", "entities"),
    "entities list": ("list the keys that have a saved state", "entities"),
    "entities show": ("print the state, the host and the reminders of a key", "entities"),
    "entities restart": ("end the process of a key, and keep its state", "entities"),
    "entities delete": ("delete the saved state of a key", "entities"),
    "entities backup": ("write the saved states of a kind to a file", "entities"),
    "entities restore": ("store a backup of one kind", "entities"),
    "entities hosts": ("list the hosts of a kind", "entities"),
    "entities forget-host": ("give up on hosts that are gone for good", "entities"),
    "maps show": ("print a replicated map, or one value", "maps"),
    "maps put": ("set one key of a replicated map", "maps"),
    "maps delete": ("remove one key of a replicated map", "maps"),
    "keys show": ("show the public key of a node or of this command", "keys"),
    "keys list": ("list the pinned keys of other nodes", "keys"),
    "keys pin": ("trust a key for a node", "keys"),
    "keys unpin": ("remove the pinned key of a node", "keys"),
    "keys init": ("make the key of a node before its first start", "keys"),
    "keys import": ("pin all keys of a file", "keys"),
    "keys export": ("print keys as commands that pin them elsewhere", "keys"),
    "keys rotate": ("replace the key of a stopped node", "keys"),
    "cert rotate": ("replace the TLS certificate of a stopped node", "keys"),
}

HELP = """\
Usage: barrel COMMAND ...

Run nodes that speak Erlang distribution over authenticated QUIC, and inspect them.

Commands:
{commands}

Try it in two terminals, in the same directory:
  barrel start bob@127.0.0.1
  barrel ping bob@127.0.0.1

`barrel COMMAND --help` explains a command and shows examples.
Options are also read from a TOML file (--config FILE) and from the environment (BARREL_LISTEN_PORT).
Exit status: 0 done, 1 the called function failed, 2 wrong usage or configuration, 3 no connection.
"""

#: What to do about each resource that a command may run out of.
REMEDIES = {
    errno.ENOSPC: "free some space on the disk that it writes to",
    errno.EDQUOT: "free some space on the disk that it writes to",
    errno.EFBIG: "raise the limit on the size of files (ulimit -f)",
    errno.EMFILE: "raise the limit on open files (ulimit -n)",
    errno.ENFILE: "raise the system's limit on open files",
    errno.ENOMEM: "free some memory, or raise its limit",
}


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    if argv is None and os.getpid() == 1:  # Linux drops each signal that process 1 of a container doesn't catch.
        from barrel_p2p.support.platform import stop_signals  # The help would wait for this import.

        stop_signals.exit_on_sigterm()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # a terminal that lacks a character is no reason to fail
    words = list(sys.argv[1:] if argv is None else argv)
    try:
        status = _run(words, is_program=argv is None)
        _flush_output()
        return status
    except KeyboardInterrupt:
        return 130  # what a shell expects of a program that Ctrl-C ended
    except BrokenPipeError:
        sys.stderr.close()  # the reader of our output is gone; nobody is left to complain to
        return FAILED
    except (OSError, MemoryError, RuntimeError) as error:
        if (text := _exhausted(error)) is None:
            raise
        with contextlib.suppress(OSError):
            _flush_output()
        print(f"barrel: {text}", file=sys.stderr)
        return FAILED


def _run(words: list[str], *, is_program: bool) -> int:
    if not words or words[0] in ("-h", "--help", "help"):
        commands = "\n".join(f"  {name:<21} {text}" for name, (text, _) in COMMANDS.items())
        print(HELP.format(commands=commands), end="")
        return OK if words else USAGE
    if words[0] == "--version":
        print(f"barrel {barrel_p2p.__version__}")
        return OK
    if is_program:  # else a program has called us, and the collector is its business
        gc.disable()
    from barrel_p2p.cli.dispatch import run  # with most of the library, which the help doesn't need
    from barrel_p2p.support.platform import terminal

    if is_program:
        terminal.set_pipe_encoding()
    modules = {name: module for name, (_, module) in COMMANDS.items()}
    return run(words, modules, imported=_spare_collector if is_program else lambda: None, is_program=is_program)


def _flush_output() -> None:
    """Raises OSError, and then drops the output. Else Python would try again at its exit, and print a traceback."""
    if sys.stdout is None or sys.stdout.closed:
        return
    try:
        sys.stdout.flush()
    except OSError:
        with contextlib.suppress(OSError):
            sys.stdout.close()
        raise


def _exhausted(error: Exception) -> str | None:
    """Name the resource that has run out, if that is what an error means."""
    if isinstance(error, MemoryError):
        return f"out of memory: {REMEDIES[errno.ENOMEM]}"
    if isinstance(error, OSError) and error.errno in REMEDIES:
        return f"{error.strerror or error}: {REMEDIES[error.errno]}"
    if str(error) == "can't start new thread":
        return f"{error}: raise the limit on threads (ulimit -u) or on memory"
    return None


def _spare_collector() -> None:
    """Hide the imported modules from the garbage collector. Its walks over them took a fifth of a command's time."""
    gc.freeze()
    gc.enable()
