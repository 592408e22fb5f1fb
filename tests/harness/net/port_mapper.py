"""A small epmd, so that the TCP carrier is also tested on Windows and macOS without Erlang."""

from __future__ import annotations

import contextlib
import itertools
import socketserver
import threading
from typing import Self


class PortMapper(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.port: int = self.server_address[1]
        self.nodes: dict[bytes, bytes] = {}
        self.creations = itertools.count(4)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Request(socketserver.StreamRequestHandler):
    server: PortMapper

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            request = self.rfile.read(int.from_bytes(self.rfile.read(2)))
            if request.startswith(b"x"):  # ALIVE2_REQ
                self._register(request[1:])
            elif request.startswith(b"z"):  # PORT_PLEASE2_REQ
                entry = self.server.nodes.get(request[1:])
                self.wfile.write(b"w\1" if entry is None else b"w\0" + entry)

    def _register(self, entry: bytes) -> None:
        name = entry[10 : 10 + int.from_bytes(entry[8:10])]
        if self.server.nodes.setdefault(name, entry) is not entry:
            self.wfile.write(b"v\1" + bytes(4))
            return
        try:
            self.wfile.write(b"v\0" + next(self.server.creations).to_bytes(4))
            self.rfile.read()
        finally:
            del self.server.nodes[name]
