"""A child process with pipes for its standard streams, on any event loop.

The pipes are Laminar's own and not the event loop's, so that a fork of this process does not keep
them open: a worker learns of its driver's death from the end of its input.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from io import FileIO
from typing import Final, NamedTuple

import anyio
from anyio.abc import ByteReceiveStream, ByteSendStream, Process

from laminar.support.forks import no_fork, open_private

POLL_INTERVAL_S: Final = 0.02
UNKNOWN_EXIT_CODE: Final = 255


class Pipe(ByteReceiveStream, ByteSendStream):
    """The parent's end of a pipe. One task at a time may use it."""

    def __init__(self, file: FileIO) -> None:
        os.set_blocking(file.fileno(), False)
        self._file = file

    def _descriptor(self) -> int:
        if self._file.closed:
            raise anyio.ClosedResourceError
        return self._file.fileno()

    async def receive(self, max_bytes: int = 65536) -> bytes:
        while True:
            await anyio.wait_readable(self._descriptor())
            with suppress(BlockingIOError):
                if data := os.read(self._descriptor(), max_bytes):
                    return data
                raise anyio.EndOfStream

    async def send(self, item: bytes) -> None:
        unsent = memoryview(item)
        while unsent:
            try:
                unsent = unsent[os.write(self._descriptor(), unsent) :]
            except BlockingIOError:
                await anyio.wait_writable(self._descriptor())
            except BrokenPipeError as error:
                raise anyio.BrokenResourceError from error

    async def aclose(self) -> None:
        if not self._file.closed:
            anyio.notify_closing(self._file.fileno())
            self.close()

    def close(self) -> None:
        """Close a pipe for which no task waits."""
        with no_fork():
            self._file.close()


class Pipes(NamedTuple):
    """The parent's ends of a child's standard streams."""

    stdin: Pipe
    stdout: Pipe
    stderr: Pipe


@contextmanager
def open_pipes() -> Iterator[tuple[Pipes, list[int]]]:
    """Yield the parent's ends, and the descriptors for the child that the block starts.

    Those are closed after the block. No other thread forks until then.
    """
    with no_fork(), ExitStack() as always, ExitStack() as on_failure:
        ours, theirs = [], []
        for mode in "wrr":
            reading, writing = os.pipe()
            our_end, their_end = (writing, reading) if mode == "w" else (reading, writing)
            always.callback(os.close, their_end)
            ours.append(on_failure.enter_context(open_private(partial(FileIO, our_end, mode))))
            theirs.append(their_end)
        yield Pipes(*map(Pipe, ours)), theirs
        on_failure.pop_all()


class PipedProcess(Process):
    """A child whose exit code only this object collects. It can be created outside of a loop."""

    def __init__(self, pid: int, pipes: Pipes) -> None:
        self._pid = pid
        self._pipes = pipes
        self._code: int | None = None

    @property
    def pid(self) -> int:
        return self._pid

    @property
    def returncode(self) -> int | None:
        return self._collect(os.WNOHANG)

    @property
    def stdin(self) -> Pipe:
        return self._pipes.stdin

    @property
    def stdout(self) -> Pipe:
        return self._pipes.stdout

    @property
    def stderr(self) -> Pipe:
        return self._pipes.stderr

    def send_signal(self, signal: int) -> None:
        if self.returncode is None:
            os.kill(self._pid, signal)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    async def wait(self) -> int:
        while (code := self.returncode) is None:
            try:
                descriptor = os.pidfd_open(self._pid)  # one each: several tasks may wait
            except (AttributeError, OSError):  # macOS, an old kernel, or no free descriptor
                await anyio.sleep(POLL_INTERVAL_S)
                continue
            try:
                await anyio.wait_readable(descriptor)
            finally:
                os.close(descriptor)
        return code

    async def aclose(self) -> None:
        for pipe in self._pipes:
            await pipe.aclose()
        await self.wait()

    def discard(self) -> None:
        """Kill a child that no event loop has used, and wait until it has exited."""
        self.kill()
        for pipe in self._pipes:
            pipe.close()
        self._collect(0)

    def _collect(self, wait_flags: int) -> int | None:
        if self._code is None:
            try:
                has_exited, status = os.waitpid(self._pid, wait_flags)
                self._code = os.waitstatus_to_exitcode(status) if has_exited else None
            except ChildProcessError:  # the program ignores SIGCHLD, or has collected the code
                self._code = UNKNOWN_EXIT_CODE
        return self._code
