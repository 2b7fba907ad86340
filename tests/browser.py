"""Headless chromium, driven over the DevTools protocol."""

import base64
import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import asynccontextmanager

import aiohttp
import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

NAMES = ("chromium-headless-shell", "chromium", "google-chrome")
PROGRAM = next(filter(None, map(shutil.which, NAMES)), None)

missing = pytest.mark.skipif(
    PROGRAM is None,
    reason="NOT TESTED IN A BROWSER: no chromium on the path "
    "(Debian: apt-get install chromium-headless-shell)",
)


class Page:
    """One tab."""

    def __init__(self, socket):
        self._socket = socket
        self._request_id = 0
        self.errors = []
        """Browser log entries and uncaught exceptions."""

    async def call(self, method, **parameters):
        self._request_id += 1
        await self._socket.send_json(
            {"id": self._request_id, "method": method, "params": parameters}
        )
        while True:
            message = await self._socket.receive_json()
            if message.get("method") in ("Log.entryAdded", "Runtime.exceptionThrown"):
                self.errors.append(message["params"])
            if message.get("id") == self._request_id:
                assert "error" not in message, message
                return message["result"]

    async def open(self, url, *, width=1200, height=900, scheme="light"):
        for domain in ("Log", "Runtime", "Page"):
            await self.call(f"{domain}.enable")
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        await self.call("Emulation.setDeviceMetricsOverride", **size)
        feature = {"name": "prefers-color-scheme", "value": scheme}
        await self.call("Emulation.setEmulatedMedia", features=[feature])
        await self.call("Page.navigate", url=url)

    async def evaluate(self, expression):
        options = {"returnByValue": True, "awaitPromise": True}
        found = await self.call("Runtime.evaluate", expression=expression, **options)
        assert "exceptionDetails" not in found, found
        return found["result"].get("value")

    async def until(self, condition):
        """Wait until the JavaScript expression ``condition`` is true."""
        look = f"const look = () => ({condition}) ? done() : setTimeout(look, 20)"
        await self.evaluate(f"new Promise(done => {{ {look}; look(); }})")

    async def screenshot(self, path):
        taken = await self.call("Page.captureScreenshot", captureBeyondViewport=True)
        path.write_bytes(base64.b64decode(taken["data"]))


@asynccontextmanager
async def browser():
    """A page of a browser with a fresh profile."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        command = [PROGRAM, "--headless", "--no-sandbox", "--disable-gpu", "about:blank"]
        command += ["--remote-debugging-port=0", f"--user-data-dir={folder}"]
        # Debian's program is a script, so the browser is its child.
        options = {"stdout": subprocess.DEVNULL, "start_new_session": True}
        async with await anyio.open_process(command, **options) as process:
            try:
                async with _first_page(process) as page:
                    yield page
            finally:
                os.killpg(process.pid, signal.SIGKILL)


@asynccontextmanager
async def _first_page(process):
    stderr = BufferedByteReceiveStream(process.stderr)
    addr = (await stderr.receive_until(b"/devtools/", 1 << 16)).rpartition(b"//")[2].decode()
    async with aiohttp.ClientSession(f"http://{addr}") as session:
        async with session.get("/json") as response:
            (page,) = [target for target in await response.json() if target["type"] == "page"]
        async with session.ws_connect(page["webSocketDebuggerUrl"], max_msg_size=0) as socket:
            yield Page(socket)
