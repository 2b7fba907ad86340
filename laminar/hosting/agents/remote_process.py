"""The driver's handle on a worker process that an agent runs."""

from __future__ import annotations

import signal
from collections.abc import Callable
from math import inf

import anyio

from laminar.errors import WorkerError
from laminar.hosting.agents.messages import (
    PIECE_BYTES,
    EndOfInput,
    Event,
    Exit,
    Input,
    Kill,
    Order,
    Running,
    Start,
    Started,
    StderrData,
    StdoutData,
)
from laminar.hosting.host import LineSplitter, WorkerProcess


class RemoteProcess(WorkerProcess):
    """A worker process on another machine, or one that waits for a machine."""

    def __init__(
        self, name: str, start: Start, on_kill: Callable[[RemoteProcess, bool], None]
    ) -> None:
        """``on_kill`` is also told whether the kill has a reason, as it has for a replacement."""
        super().__init__(name)
        self._given = name
        self._on_kill = on_kill
        self._has_run = False
        self._ended = anyio.Event()
        self._order, self.orders = anyio.create_memory_object_stream[Order](inf)
        self._event_sender, self._events = anyio.create_memory_object_stream[Event](inf)
        self._send_order(start)

    async def write(self, data: bytes) -> None:
        for begin in range(0, len(data), PIECE_BYTES):
            self._send_order(Input(data[begin : begin + PIECE_BYTES]))

    async def close_input(self) -> None:
        self._send_order(EndOfInput())

    async def follow(
        self, on_stdout: Callable[[bytes], None], on_stderr: Callable[[str], None] | None = None
    ) -> int:
        out, err = LineSplitter(on_stdout), self._stderr_splitter(on_stderr)
        async for event in self._events:
            if isinstance(event, StdoutData):
                await out.feed(event.data)
            elif isinstance(event, StderrData):
                await err.feed(event.data)
            elif isinstance(event, Exit):
                if last := err.held or event.why.encode():
                    self._keep(on_stderr, last)
                return event.code
        raise WorkerError(f"the output of {self.name} already has a reader")

    async def wait(self) -> None:
        await self._ended.wait()

    def has_run(self) -> bool:
        has_run, self._has_run = self._has_run, False
        return has_run

    def kill(self, why: str = "") -> None:
        if not self._ended.is_set():
            self._why = self._why or why
            self._send_order(Kill())
            self._on_kill(self, bool(why))

    async def aclose(self) -> None:
        self.kill()
        with anyio.CancelScope(shield=True):
            await self._ended.wait()
        for stream in (self._order, self.orders, self._event_sender, self._events):
            stream.close()

    def _send_order(self, order: Order) -> None:
        if not self._ended.is_set():
            self._order.send_nowait(order)

    # -- called by the host ------------------------------------------------------------------

    @property
    def ended(self) -> bool:
        """Whether the process has exited or was lost."""
        return self._ended.is_set()

    def handle_event(self, event: Event, host: str) -> None:
        """Handle an event from the process's agent."""
        if self._ended.is_set():
            return
        if isinstance(event, Started):
            self.pid, self.name = event.pid, f"{self._given} (pid {event.pid} on {host})"
        elif isinstance(event, Running):
            self._has_run = True
        elif isinstance(event, Exit):
            # A machine that shuts down may signal the worker before its agent.
            self.is_machine_lost |= event.code == -signal.SIGTERM
            self._ended.set()
            self._order.close()
        self._event_sender.send_nowait(event)

    def lost(self, why: str) -> None:
        """Mark the process as lost; it is reported as killed."""
        self._why, self.is_machine_lost = self._why or why, True
        self.handle_event(Exit(-signal.SIGKILL), "")
