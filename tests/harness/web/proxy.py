"""A reverse proxy that can leave its clients without an answer, or give them its own error page."""

import asyncio
import threading
from concurrent.futures import Future
from contextlib import suppress
from urllib.parse import urlsplit

ERROR_TEXT = "<h1>502 Bad Gateway: words of the proxy</h1>"
_ERROR = f"HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\nContent-Length: {len(ERROR_TEXT)}\r\n\r\n{ERROR_TEXT}"


class Proxy:
    """Runs in a thread within a ``with`` block. ``url`` then leads to the server."""

    def __init__(self, server_url):
        self._server = urlsplit(server_url)
        self._mode = "passes"
        self._started = Future()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

    def hang(self):
        """Swallow what clients send. A connection that has lost bytes stays silent for good."""
        self._mode = "hangs"

    def fail(self):
        self._mode = "fails"

    def heal(self):
        self._mode = "passes"

    def __enter__(self):
        self._thread.start()
        port, self._stop = self._started.result(60)
        self.url = f"http://127.0.0.1:{port}"
        return self

    def __exit__(self, *_):
        self._stop()
        self._thread.join()

    async def _serve(self):
        loop, stopped = asyncio.get_running_loop(), asyncio.Event()
        listener = await asyncio.start_server(self._carry, "127.0.0.1", 0)
        self._started.set_result((listener.sockets[0].getsockname()[1], lambda: loop.call_soon_threadsafe(stopped.set)))
        await stopped.wait()
        listener.close()

    async def _carry(self, requests, to_client):
        answers, to_server = await asyncio.open_connection(self._server.hostname, self._server.port)
        answering = asyncio.create_task(self._answer(answers, to_client))
        with suppress(OSError, asyncio.CancelledError):
            while (data := await requests.read(1 << 16)) and self._mode == "passes":
                to_server.write(data)
            answering.cancel()
            if data and self._mode == "fails":
                to_client.write(_ERROR.encode())
            else:
                await requests.read()
        to_client.close()
        to_server.close()

    async def _answer(self, answers, to_client):
        with suppress(OSError):
            while data := await answers.read(1 << 16):
                to_client.write(data)
        to_client.close()
