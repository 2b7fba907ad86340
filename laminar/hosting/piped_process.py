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
from typing import NamedTuple

import anyio
from anyio.abc import ByteReceiveStream, ByteSendStream, Process

from laminar.support.forks import no_fork, open_private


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
    """The streams of a child. A subclass knows how it was started, and how to wait for it."""

    def __init__(self, pid: int, pipes: Pipes) -> None:
        self._pid = pid
        self._pipes = pipes

    @property
    def pid(self) -> int:
        return self._pid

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

    async def aclose(self) -> None:
        for pipe in self._pipes:
            await pipe.aclose()
        await self.wait()


class SpawnedProcess(PipedProcess):
    """A child that AnyIO has started."""

    def __init__(self, process: Process, pipes: Pipes) -> None:
        super().__init__(process.pid, pipes)
        self._process = process

    @property
    def returncode(self) -> int | None:
        return self._process.returncode

    async def wait(self) -> int:
        return await self._process.wait()

    async def aclose(self) -> None:
        await super().aclose()
        await self._process.aclose()
