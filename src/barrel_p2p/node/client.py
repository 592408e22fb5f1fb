"""``client``: a node for scripts, notebooks and web workers, which needs no name and leaves nothing behind.

Nodes pin the key of each name that they meet. The name of a client contains the fingerprint of its key instead, so no
node of this library pins it, and nobody else can use the name. A client starts from a temporary directory,
which goes with the client. The next client removes the directory of a killed one. The system may clean that directory
at any time, so a running client has its key and its pins in memory.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Final, Unpack

from barrel_p2p.auth.fingerprint import fingerprint_hex
from barrel_p2p.auth.keys import Identity, KeyStore
from barrel_p2p.copies.first_copy import FirstCopy
from barrel_p2p.disk.directory import DataDir
from barrel_p2p.errors import ConfigError
from barrel_p2p.groups.service import GROUPS
from barrel_p2p.node.client_address import first_host, listen_host_by_dns
from barrel_p2p.node.config import without_those_of_the_node
from barrel_p2p.node.config.node_options import NodeOptions
from barrel_p2p.node.config.settings import checked_options
from barrel_p2p.node.node import PING_S, Node
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.threads import loop_only
from barrel_p2p.registry.service import REGISTRY
from barrel_p2p.replication.service import Replication
from barrel_p2p.support.executors import in_own_thread
from barrel_p2p.support.platform import permissions
from barrel_p2p.support.private_frames import private_frames
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS, host_of
from barrel_p2p.term.types import Atom

PREFIX: Final = "barrel-p2p-client-"  # of temporary directories
JOIN_S: Final = 10  # enough for nodes that start at the same time
RETRY_MS: Final = 1_000  # until the contacts are tried again
NEW_S: Final = 60  # a client locks its directory much sooner


@private_frames
def client(**options: Unpack[NodeOptions]) -> Node:
    """Return a node for a short time, or for one of many identical workers. It has a name of its own.

    ::

        async with barrel_p2p.client() as node:
            print(await call(("counter", "bob@127.0.0.1"), "total"))

    A client calls and sends as any node does. With ``contact_nodes`` it joins the cluster before the block begins, and
    finds services by their names. It owns no keys of ``node.placement``, and doesn't vote. Nodes of this library don't
    pin its key. It forgets the keys that it has pinned itself.

    It listens where it reaches its first contact. A client that starts in a forked child gets a new name there.

    For blocking code, use ``barrel_p2p.sync.client``.

    In a notebook, use ``await node.start()`` and ``await node.stop()`` instead of the block.

    Args:
        options: The options of ``Node``, except ``data_dir``. A client ignores the ``data_dir``, the ports and the
            ``ready_file`` of the file that ``BARREL_CONFIG`` names. It also leaves any ``ready_file`` alone while a
            node with a name has that file.

    Raises:
        ConfigError: An option is invalid, or there is no room for temporary files.
        NotConnected: It could not join through any of the ``contact_nodes`` within ten seconds.
        FlushError: At the end of the block or from ``stop``, if no member has taken its writes.
    """
    return Client(**options)


@loop_only("_running")
class BaseClient(Node):
    """A client as the cluster sees it. The simulator runs this part."""

    def __init__(self, name: str, **options: Unpack[NodeOptions]) -> None:
        if options.get("data_dir") is not None:
            raise ConfigError("a client keeps no data: use Node, with a name, for a node with a data_dir", "data_dir")
        options.pop("slots", None)  # ``load`` returns those of the machine's workers
        options.setdefault("contact_retry_ms", RETRY_MS)
        super().__init__(name, **options)

    async def start(self) -> None:
        await super().start()
        try:
            if self.options.contact_nodes:
                await self._join()
        except BaseException:
            await self.stop()
            raise

    async def _join(self) -> None:
        """Join the cluster, so that the first call finds its services already."""
        await self._service(Overlay).join_contacts(JOIN_S)
        await await_services_and_groups(self)

    async def rotate_identity(self) -> None:
        """Raises ConfigError, because the name of a client belongs to its key."""
        raise ConfigError("a client can't change its key: start another client")


@loop_only("_running")
class Client(BaseClient):
    """A client with a key and a temporary directory."""

    def __init__(self, **options: Unpack[NodeOptions]) -> None:
        self._directory: Path | None = None
        self._usual_port = options.get("listen_port", 0)
        options = without_those_of_the_node(options)
        if "name" in options:
            raise ConfigError("a client makes up its own name: use Node for a node with a given name", "name")
        self._identity = Identity.generate()
        super().__init__(self._name_at(first_host(checked_options(options))), **options)
        self._given_options = self.options

    def _name_at(self, host: str) -> Atom:
        return Atom(f"client-{fingerprint_hex(self._identity.public_key)[:FINGERPRINT_DIGITS]}@{host}")

    async def start(self) -> None:
        if self._process != os.getpid():  # else all workers of a web server would have one name and one key
            if self._directory is not None:
                raise ConfigError("this client was started before a fork: start it in the child, or make a new one")
            self._identity = Identity.generate()
            self.name = self._name_at(host_of(self.name))
        await super().start()

    async def _start(self, stack: contextlib.AsyncExitStack) -> None:
        if (host := await listen_host_by_dns(self._given_options)) is not None:
            self.options = replace(self._given_options, listen_host=host)
        stack.push_async_callback(in_own_thread, self._remove_directory)
        await in_own_thread(self._make_directory)
        await super()._start(stack)

    def _make_directory(self) -> None:
        _remove_left()
        try:
            self._directory = Path(tempfile.mkdtemp(prefix=PREFIX))
        except OSError as error:
            raise ConfigError(f"a client needs a temporary directory: {error.strerror}; set TMPDIR") from None
        self._data_dir = DataDir(self._directory, is_temporary=True)
        if not self.options.derives_keys:
            KeyStore(self._data_dir.keys).create(self._identity)

    def _remove_directory(self) -> None:
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)
            self._directory = None


async def await_services_and_groups(node: Node) -> None:
    """Wait until a node that has just joined has copied them from its cluster."""
    replication = node._service(Replication)
    await replication.compared(PING_S)
    for name in (REGISTRY, GROUPS):  # a program can't tell a part from the whole. A silent peer is given up
        await replication.filled(name)
    await node._service(FirstCopy).ask_members()


def _remove_left() -> None:
    """Remove the directories of killed clients."""
    for directory in Path(tempfile.gettempdir()).glob(f"{PREFIX}*"):
        with contextlib.suppress(ConfigError, OSError):
            if not permissions.other_owner(directory) and time.time() - directory.stat().st_mtime > NEW_S:
                # This fails if its client runs. No other client will take the directory.
                DataDir(directory, is_temporary=True).lock().release()
                shutil.rmtree(directory, ignore_errors=True)
