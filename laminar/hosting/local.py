"""Local host: workers are children of this process, which never leaves one behind.

Each runs in its own session, so that Ctrl-C in the terminal reaches only the parent, which handles
it. If the parent is killed, the workers see EOF on standard input and exit.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, Self, TypeAlias

import anyio
from anyio.abc import ByteReceiveStream, Process

import laminar
from laminar.errors import WorkerError
from laminar.hosting.arrow_build import has_jemalloc
from laminar.hosting.host import LineSplitter, WorkerProcess
from laminar.hosting.links.network import DEFAULT_OPTIONS, NetworkOptions, WorkerNetwork, new_key
from laminar.hosting.piped_process import PipedProcess, open_pipes
from laminar.net.address import reaches_beyond_loopback

DRAIN_TIMEOUT_S: Final = 0.5
"""How long to wait for output after a process has exited: its children may hold its pipes."""
DRAIN_BYTES_MAX: Final = 2 << 20
"""More than a pipe and its reader buffer, so any further output is from those children."""

ENVIRONMENT: Final = {
    # Rows move between threads; with one arena, each reuses the memory that the others free.
    "JE_ARROW_MALLOC_CONF": "narenas:1",
    # numpy's linear algebra is not used, but starts a thread per core that spins for work.
    "OPENBLAS_NUM_THREADS": "1",
    # Python would buffer what user code prints to a pipe, and workers exit without flushing.
    "PYTHONUNBUFFERED": "1",
}

Piecewise: TypeAlias = Callable[[bytes], Awaitable[None]]
"""Consumes a stream in chunks; while it waits, the writer is under backpressure."""

_log = logging.getLogger(__name__)


class LocalHost:
    """Starts workers on this machine."""

    def __init__(self, workers: int, options: NetworkOptions = DEFAULT_OPTIONS) -> None:
        """Raises :class:`~laminar.errors.ConfigError` if this machine cannot meet ``options``."""
        options.check_ports(workers)
        host = "127.0.0.1"
        if options.interface is not None:
            from laminar.net.interfaces import interface_hosts  # slow to import

            host = interface_hosts(options.interface)[0]
        listen = options.listen(host)
        encryption = reaches_beyond_loopback(listen) and options.encryption
        self.workers = workers
        self.on_warning: Callable[[str], None] = _log.warning
        self.network = WorkerNetwork(new_key(), listen, replace(options, encryption=encryption))
        self._preloaded: list[tuple[object, PipedProcess]] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> ChildProcess:
        for entry in self._preloaded:
            command, process = entry
            if command == (module, *arguments, environment()):
                self._preloaded.remove(entry)
                return ChildProcess(name, await _with_network(process, self.network))
        return ChildProcess(name, await start(module, arguments, self.network))

    @contextmanager
    def preloading(self, module: str, argument_lists: Iterable[Sequence[str]]) -> Iterator[None]:
        """Start interpreters that import ``module`` while the caller prepares its job.

        An interpreter has no network settings and no work until :meth:`start` is called with the
        same arguments and environment. Leaving the block kills the unused ones.
        """
        try:
            for arguments in argument_lists:
                command = (module, *arguments, environment())
                self._preloaded.append((command, _spawn(module, arguments)))
            yield
        finally:
            while self._preloaded:
                self._preloaded.pop()[1].discard()


class ActivityProbe:
    """Tells a process that is silent because a call holds the GIL from one that is stopped.

    A thread that waits for the GIL wakes up every few milliseconds, which the kernel counts. A
    process that a signal, a debugger or a frozen control group has stopped is not scheduled at all.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._switches = 0

    def has_run(self) -> bool:
        """Whether the process was scheduled since the last call."""
        import psutil  # most jobs end before any worker is silent

        try:
            process = psutil.Process(self._pid)
            status, switches = process.status(), sum(process.num_ctx_switches())
        except psutil.NoSuchProcess:
            return False
        before, self._switches = self._switches, switches
        if status in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP):
            return False
        is_counted = switches > 0  # some sandboxes always report zero
        return status == psutil.STATUS_RUNNING or not is_counted or switches != before


class ChildProcess(WorkerProcess):
    """A child of this process."""

    def __init__(self, name: str, process: Process) -> None:
        super().__init__(f"{name} (pid {process.pid})")
        self.pid = process.pid
        self.process = process
        self._probe = ActivityProbe(process.pid)

    def has_run(self) -> bool:
        return self._probe.has_run()

    async def write(self, data: bytes) -> None:
        if self.process.stdin is None:
            raise WorkerError(f"{self.name} has no standard input")
        with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
            await self.process.stdin.send(data)

    async def close_input(self) -> None:
        if self.process.stdin is not None:
            await self.process.stdin.aclose()

    async def follow(
        self, on_stdout: Callable[[bytes], None], on_stderr: Callable[[str], None] | None = None
    ) -> int:
        out, err = LineSplitter(on_stdout), self._stderr_splitter(on_stderr)
        code = await follow(self.process, out.feed, err.feed)
        if err.held:
            self._keep(on_stderr, err.held)
        return code

    async def wait(self) -> None:
        await self.process.wait()

    def kill(self, why: str = "") -> None:
        if self.process.returncode is None:
            self._why = self._why or why
            kill(self.process)

    async def aclose(self) -> None:
        self.kill()
        with anyio.CancelScope(shield=True):
            await self.process.wait()
            await self.process.aclose()


async def start(
    module: str,
    arguments: Sequence[str],
    network: WorkerNetwork,
    folder: str = "",
    variables: Mapping[str, str] | None = None,
) -> Process:
    """Run ``python -m module`` as a child, with further ``variables``, in ``folder`` if it exists.

    Raises :class:`~laminar.errors.WorkerError`.
    """
    has_folder = bool(folder) and await anyio.Path(folder).is_dir()
    process = _spawn(module, arguments, folder if has_folder else None, variables)
    return await _with_network(process, network)


def _spawn(
    module: str,
    arguments: Sequence[str],
    folder: str | None = None,
    variables: Mapping[str, str] | None = None,
) -> PipedProcess:
    try:
        with open_pipes() as (pipes, (stdin, stdout, stderr)):
            started = subprocess.Popen(
                [sys.executable, "-P", "-m", module, *arguments],
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                env={**environment(), **(variables or {})},
                cwd=folder,
                start_new_session=True,
            )
    except OSError as error:
        raise WorkerError(f"cannot start a worker process: {error.strerror}") from error
    started.returncode = 0  # or the subprocess module would collect the real code
    return PipedProcess(started.pid, pipes)


async def _with_network(process: PipedProcess, network: WorkerNetwork) -> PipedProcess:
    # A child that has already exited is reported like any other exit.
    with anyio.CancelScope(shield=True), suppress(anyio.BrokenResourceError):
        await process.stdin.send(network.encode())
    return process


async def follow(process: Process, on_stdout: Piecewise, on_stderr: Piecewise) -> int:
    """Forward a child's output until it exits; returns its exit code."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_forward, process, process.stdout, on_stdout)
        tasks.start_soon(_forward, process, process.stderr, on_stderr)
        code = await process.wait()
    return code  # noqa: RET504 - a task group may swallow the exception of a return within it


def kill(process: Process) -> None:
    """Kill a child if it still runs, and the processes that the user's code has started in it."""
    if process.returncode is None:
        with suppress(ProcessLookupError):  # it has just exited
            os.kill(process.pid, signal.SIGKILL)
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            os.killpg(process.pid, signal.SIGKILL)


def environment() -> dict[str, str]:
    """The environment for children: this copy of the package, and settings for native libraries."""
    package = str(Path(laminar.__file__).parent.parent)
    path = os.pathsep.join(filter(None, [package, os.environ.get("PYTHONPATH")]))
    # Arrow treats file names as UTF-8, so the child's Python must too, whatever the locale.
    return {**library_settings(), **os.environ, "PYTHONPATH": path, "PYTHONUTF8": "1"}


def library_settings() -> dict[str, str]:
    """Of Arrow's allocators, jemalloc requests the fewest fresh pages; ARM wheels lack it."""
    return ENVIRONMENT | ({"ARROW_DEFAULT_MEMORY_POOL": "jemalloc"} if has_jemalloc() else {})


async def _forward(process: Process, stream: ByteReceiveStream | None, to: Piecewise) -> None:
    """Only reading has a timeout: the last message may have to wait for a slow link."""
    wait_s, bytes_left = DRAIN_TIMEOUT_S, DRAIN_BYTES_MAX
    while stream is not None and wait_s > 0 and bytes_left > 0:
        has_exited, start, piece = process.returncode is not None, anyio.current_time(), b""
        try:
            with anyio.move_on_after(wait_s):
                piece = await stream.receive()
        except anyio.EndOfStream:
            return
        if has_exited:
            wait_s -= anyio.current_time() - start
            bytes_left -= len(piece)
        if piece:
            await to(piece)
