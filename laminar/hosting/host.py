"""Host: starts the worker processes of a job, here or on other machines, and speaks to them.

A worker is the same program everywhere: it hears on its standard input, and answers on its standard
output. The end of its input means that nobody needs it any more.
"""

from __future__ import annotations

import json
import os
import resource
import secrets
import signal
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from types import TracebackType
from typing import BinaryIO, Final, Protocol, Self

import laminar

WORKER_PROTOCOL: Final = 2
"""Version of the messages between a job, its agents and its workers. Release 0.1.0 is version 1."""

STDERR_LINES_KEPT: Final = 50
FATAL: Final = "Fatal Python error"
KEY_BYTES: Final = 32

LIKELY_CAUSES: Final[dict[int, str]] = {
    signal.SIGKILL: " (by the out-of-memory killer or another process)",
    signal.SIGABRT: " (probably out of memory: add memory, or run fewer workers)",
}


@dataclass(frozen=True, slots=True)
class WorkerNetwork:
    """How the workers of one job connect with each other: the first line that each of them reads.

    It is written on the machine of the worker, so that the key never crosses the network.
    """

    key: str = field(repr=False)
    """What only they know, in hexadecimal. On no command line, and in no environment."""
    listen: str = "127.0.0.1:0"
    """``host:port`` where the others reach this one; port 0 lets the system choose."""

    def encode(self) -> bytes:
        """One line, newline included."""
        return json.dumps({**asdict(self), "protocol": WORKER_PROTOCOL}).encode() + b"\n"

    @classmethod
    def read(cls, source: BinaryIO) -> WorkerNetwork | None:
        """The next line of ``source``; ``None`` when that has ended.

        Exits when the parent process speaks another protocol version, as it does after an upgrade
        in place.
        """
        line = source.readline()
        if not line:
            return None
        fields = json.loads(line)
        if (protocol := fields.pop("protocol", 1)) != WORKER_PROTOCOL:
            raise SystemExit(
                f"the job uses worker protocol {protocol}, but Laminar {laminar.__version__} with "
                f"protocol {WORKER_PROTOCOL} is now installed: restart the job"
            )
        return cls(**fields)


def take_stdin() -> BinaryIO:
    """Return a worker's standard input, before it is read, and leave an empty one in its place.

    Otherwise a ``breakpoint()`` or a subprocess in user code would hang, or consume messages.
    """
    source = os.fdopen(os.dup(0), "rb")
    with open(os.devnull, "rb") as empty:
        os.dup2(empty.fileno(), 0)
    return source


def raise_file_limit() -> None:
    """Let this process have as many files and connections open as it may; often 1024 are usual."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def new_key() -> str:
    """For the workers of one job."""
    return secrets.token_hex(KEY_BYTES)


class WorkerProcess(ABC):
    """One worker process, and the last that it has said."""

    def __init__(self, name: str) -> None:
        self.name = name
        """How messages call it."""
        self.pid = 0
        """Of the process, once there is one."""
        self._why = ""
        self._stderr: deque[str] = deque(maxlen=STDERR_LINES_KEPT)

    @abstractmethod
    async def write(self, data: bytes) -> None:
        """Write to its standard input; it is lost when the process is gone."""

    @abstractmethod
    async def close_input(self) -> None:
        """End its standard input: it is to leave."""

    @abstractmethod
    async def follow(
        self, said: Callable[[bytes], None], complained: Callable[[str], None] | None = None
    ) -> int:
        """Pass on lines of its standard output, and error, until it ends; returns its exit code.

        A message that it was writing when it was killed is none.
        """

    @abstractmethod
    async def wait(self) -> None:
        """Wait until it has ended."""

    @abstractmethod
    def kill(self, why: str = "") -> None:
        """End the process at once; ``why`` explains its end."""

    @abstractmethod
    async def aclose(self) -> None:
        """Kill it if it still runs, and let go of it."""

    def obituary(self, code: int) -> str:
        """What is known about the end of the process with this exit code."""
        if self._why:
            return f"{self.name} {self._why}"
        if code < 0:
            how = f"was killed by {signal.Signals(-code).name}{LIKELY_CAUSES.get(-code, '')}"
        else:
            how = f"exited with code {code}"
        said = [line.strip() for line in self._stderr if line.strip()]
        # A fatal error of the interpreter is followed by where it happened, which tells users less.
        last = next((line for line in said if line.startswith(FATAL)), said[-1] if said else "")
        return f"{self.name} {how}" + (f"; last output: {last}" if last else "")

    def _keep(self, complained: Callable[[str], None] | None, line: bytes) -> None:
        text = line.decode(errors="replace").rstrip()
        self._stderr.append(text)
        if complained is not None:
            complained(text)


class Host(Protocol):
    """Starts workers within its ``async with`` block."""

    workers: int
    """How many it is to have, or has room for."""

    @property
    def network(self) -> WorkerNetwork:
        """For a node in this process that is to be one of theirs."""

    async def __aenter__(self) -> Self: ...

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None: ...

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> WorkerProcess:
        """Have ``python -m module`` run somewhere; it may yet have to wait for a machine.

        Raises :class:`~laminar.errors.WorkerError`.
        """


class LineSplitter:
    """Passes on whole lines of what comes in pieces."""

    def __init__(self, function: Callable[[bytes], None]) -> None:
        self._function = function
        self.held = b""
        """What follows the last whole line."""

    async def feed(self, piece: bytes) -> None:
        """Take the next piece; never waits."""
        *whole, self.held = (self.held + piece).split(b"\n")
        for line in whole:
            self._function(line)
