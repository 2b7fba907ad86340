"""A real etcd of one member, to be killed and started again."""

import shutil
import signal
import subprocess
import tempfile
import time
import weakref
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from tests.wiring import free_addr

START_LIMIT_S = 30
MEMORY = Path("/dev/shm")

missing = pytest.mark.skipif(
    shutil.which("etcd") is None,
    reason="NOT TESTED AGAINST etcd: no `etcd` on the path (Debian: apt-get install etcd-server)",
)


class EtcdServer:
    """Listens on loopback ports of its own, and keeps its log in ``folder``.

    Its data is in memory, if the system has a file system there: a write takes a tenth of the time,
    and a killed process loses nothing either way.
    """

    def __init__(self, folder: Path, *flags: str) -> None:
        self.folder = folder
        self._flags = flags
        self._data = tempfile.mkdtemp(dir=MEMORY if MEMORY.is_dir() else folder)
        weakref.finalize(self, shutil.rmtree, self._data, ignore_errors=True)
        self._client, self._peer = (f"http://{free_addr()}" for _ in range(2))
        self.process = None
        self.start()

    @property
    def endpoint(self) -> str:
        return self._client

    def start(self) -> None:
        client, peer = self._client, self._peer
        command = ["etcd", "--data-dir", self._data, "--logger=zap", *self._flags]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        command += ["--initial-cluster", f"default={peer}"]
        command += ["--heartbeat-interval=20", "--election-timeout=200"]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        self._wait_ready()

    def _wait_ready(self) -> None:
        end = time.monotonic() + START_LIMIT_S
        while True:
            try:
                with urlopen(f"{self.endpoint}/health", timeout=1) as response:
                    if b'"true"' in response.read():
                        return
            except (URLError, OSError) as error:
                if self.process.poll() is not None or time.monotonic() > end:
                    log = (self.folder / "log").read_text()[-2000:]
                    raise RuntimeError(f"etcd did not start: {log}") from error
            time.sleep(0.02)

    def kill(self) -> None:
        """Simulate a crash."""
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        """Shut down gracefully."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()

    def forget(self) -> None:
        """Lose all data; the server is not running."""
        shutil.rmtree(self._data)
