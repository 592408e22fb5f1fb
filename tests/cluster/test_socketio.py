"""Two servers of python-socketio, and a script, share their rooms through ``Manager``."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
import socketio
from websockets.sync.client import connect

from barrel_p2p import ConfigError
from barrel_p2p.contrib.socketio import Manager
from harness.waiting import block_until, until

pytestmark = pytest.mark.slow

OPTIONS = '"web-{slot}@127.0.0.1", slots=4, cookie="secret"'
SERVER = f"""
import socketio
from barrel_p2p.contrib.socketio import Manager

sio = socketio.AsyncServer(async_mode="asgi", client_manager=Manager({OPTIONS}))
app = socketio.ASGIApp(sio)

@sio.event
async def invite(sid, other):
    await sio.enter_room(other, "tea")
    await sio.emit("line", "welcome", room="tea")

@sio.event
async def ask(sid, other):
    await sio.emit("line", await sio.call("question", to=other), to=sid)
"""
SCRIPT = f"""
import asyncio
from barrel_p2p.contrib.socketio import Manager

asyncio.run(Manager({OPTIONS}, write_only=True).emit("line", "from a script", room="tea"))
"""


class Browser:
    """Speaks Socket.IO 5 over a WebSocket: a packet is its type, perhaps the id of an acknowledgement, and JSON."""

    def __init__(self, socket):
        self.socket = socket
        self.receive()
        socket.send("40")
        self.sid = self.receive()[1]["sid"]

    def emit(self, *event):
        self.socket.send("42" + json.dumps(event))

    def receive(self):
        if (packet := self.socket.recv(60)) == "2":  # a ping, after 25 s
            self.socket.send("3")
            packet = self.socket.recv(20)
        head, body = re.fullmatch(r"(\d+)(.*)", packet).groups()
        return head, json.loads(body)


def test_rooms_and_acknowledgements_cross_workers_and_ctrl_c_is_quiet(tmp_path):
    (tmp_path / "server.py").write_text(SERVER)
    logs = [tmp_path / f"{name}.log" for name in ("one", "two")]
    with ExitStack() as stack:

        def serve(log):
            words = [sys.executable, "-m", "uvicorn", "server:app", "--port", "0"]
            server = subprocess.Popen(words, cwd=tmp_path, stderr=stack.enter_context(log.open("w")))
            stack.enter_context(server)
            stack.callback(server.kill)
            return server

        def visit(log):
            block_until(lambda: "running on" in log.read_text(), 60)
            address = re.findall(r"http://(\S+)", log.read_text())[0]
            url = f"ws://{address}/socket.io/?EIO=4&transport=websocket"
            return Browser(stack.enter_context(connect(url, proxy=None, open_timeout=60)))

        servers = [serve(log) for log in logs]
        ann, ben = map(visit, logs)
        ann.emit("invite", ben.sid)
        assert ben.receive() == ("42", ["line", "welcome"])

        ann.emit("ask", ben.sid)
        head, event = ben.receive()
        assert event == ["question"]
        ben.socket.send(f'43{head[2:]}["yes"]')
        assert ann.receive() == ("42", ["line", "yes"])

        script = subprocess.run([sys.executable, "-c", SCRIPT], cwd=tmp_path, capture_output=True, timeout=60)
        assert (script.returncode, script.stderr) == (0, b"")
        assert ben.receive() == ("42", ["line", "from a script"])

        for server, log in zip(servers, logs, strict=True):
            before = len(log.read_text())
            server.send_signal(signal.SIGINT)
            server.wait(60)
            assert all(line.startswith("INFO:") for line in log.read_text()[before:].splitlines())


def test_the_manager_takes_a_json_module_and_refuses_a_blocking_server():
    manager = Manager("web-{slot}@127.0.0.1", slots=4, cookie="secret", json=(module := object()))
    assert manager.json is module
    with pytest.raises(ConfigError, match="AsyncServer"):
        socketio.Server(async_mode="threading", client_manager=manager)


async def test_an_initialized_manager_listens_without_a_browser(tmp_path):
    options = {"slots": 2, "cookie": "secret", "data_dir": tmp_path / "web", "discovery_dir": tmp_path / "found"}
    manager = Manager("web-{slot}@127.0.0.1", **options)
    socketio.AsyncServer(async_mode="asgi", client_manager=manager)
    manager.initialize()
    answers = []
    number = manager._generate_ack_id("browser", answers.append)
    acknowledgement = {
        "method": "callback",
        "host_id": manager.host_id,
        "sid": "browser",
        "id": number,
        "args": ["yes"],
    }
    try:
        await manager._publish(acknowledgement)
        await until(lambda: answers == ["yes"])
    finally:
        manager.thread.cancel()
        await manager._layer.close()
