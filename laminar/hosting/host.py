"""Host interface: starts a job's worker processes, locally or remotely, and talks to them.

A worker is the same program on every host: it reads messages from standard input and replies on
standard output. EOF on its input tells it to exit.
"""

from __future__ import annotations

import resource
import signal
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol

from laminar.hosting.links.network import WorkerNetwork
from laminar.support.redaction import without_secrets

STDERR_LINES_KEPT: Final = 50
STDERR_LINE_BYTES_MAX: Final = 8192
FATAL: Final = "Fatal Python error"

LIKELY_CAUSES: Final[dict[int, str]] = {
    signal.SIGKILL: " (by the out-of-memory killer or another process)",
    signal.SIGABRT: " (probably out of memory: add memory, or run fewer workers)",
}


def raise_file_limit() -> None:
    """Raise the soft limit on open files, which is often 1024, to the hard limit."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


class WorkerProcess(ABC):
    """A worker process, and the tail of its standard error."""

    def __init__(self, name: str) -> None:
        self.name = name
        """The name used in messages."""
        self.pid = 0
        """The process id; 0 until the process has started."""
        self.machine = ""
        """The IP address of the worker's machine; empty for a child of this process."""
        self.is_machine_lost = False
        self.is_cut_off = False
        """Whether the link to its machine is down. The host then decides when it is lost."""
        self._why = ""
        self._stderr: deque[str] = deque(maxlen=STDERR_LINES_KEPT)

    @abstractmethod
    async def write(self, data: bytes) -> None:
        """Write to the worker's standard input; the data is discarded if the process has exited."""

    @abstractmethod
    async def close_input(self) -> None:
        """Close the worker's standard input, which tells it to exit."""

    @abstractmethod
    async def follow(
        self, on_stdout: Callable[[bytes], None], on_stderr: Callable[[str], None] | None = None
    ) -> int:
        """Forward its lines of standard output and error until it exits; returns the exit code.

        A partial message, left when the process is killed mid-write, is discarded.
        """

    @abstractmethod
    async def wait(self) -> None:
        """Wait until the worker has exited."""

    @abstractmethod
    def kill(self, why: str = "") -> None:
        """Kill the process; ``why`` is the reason to report."""

    @abstractmethod
    async def aclose(self) -> None:
        """Kill the worker if it still runs, and release its resources."""

    def has_run(self) -> bool:
        """Whether a silent process is known to have been scheduled since the last call."""
        return False

    @property
    def has_crashed(self) -> bool:
        """After an exit: whether it was neither killed for a reason nor lost with its machine."""
        return not self._why

    def exit_reason(self, code: int) -> str:
        """Describe why the process exited with this code."""
        if self._why:
            return f"{self.name} {self._why}"
        if code < 0:
            how = f"was killed by {signal.Signals(-code).name}{LIKELY_CAUSES.get(-code, '')}"
        else:
            how = f"exited with code {code}"
        lines = [line.strip() for line in self._stderr if line.strip()]
        # A fatal interpreter error is followed by a traceback, which is less useful to users.
        last = next((line for line in lines if line.startswith(FATAL)), lines[-1] if lines else "")
        return f"{self.name} {how}" + (f"; last output: {last}" if last else "")

    def _stderr_splitter(self, on_stderr: Callable[[str], None] | None) -> LineSplitter:
        return LineSplitter(lambda line: self._keep(on_stderr, line), STDERR_LINE_BYTES_MAX + 1)

    def _keep(self, on_stderr: Callable[[str], None] | None, line: bytes) -> None:
        text = without_secrets(line[:STDERR_LINE_BYTES_MAX].decode(errors="replace")).rstrip()
        text += "…" * (len(line) > STDERR_LINE_BYTES_MAX)
        self._stderr.append(text)
        if on_stderr is not None:
            on_stderr(text)


class Host(AbstractAsyncContextManager["Host"], Protocol):
    """Starts workers within its ``async with`` block."""

    workers: int
    """The number of workers requested, or else the number that the host has capacity for."""
    on_warning: Callable[[str], None]
    """Called with problems that delay the start of a worker. The supervisor sets it."""

    @property
    def network(self) -> WorkerNetwork:
        """The settings with which a node in this process joins the workers' network."""

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> WorkerProcess:
        """Start ``python -m module``; the process may be queued until a machine is available.

        Raises :class:`~laminar.errors.WorkerError`.
        """


class LineSplitter:
    """Splits a stream of chunks into lines, and calls a function with each complete line."""

    def __init__(self, function: Callable[[bytes], None], bytes_max: int | None = None) -> None:
        """Only the first ``bytes_max`` of each line are kept."""
        self._bytes_max = bytes_max
        self._function = function
        self.held = b""
        """The incomplete last line."""

    async def feed(self, piece: bytes) -> None:
        """Process the next chunk; never blocks."""
        *whole, self.held = (line[: self._bytes_max] for line in (self.held + piece).split(b"\n"))
        for line in whole:
            self._function(line)
