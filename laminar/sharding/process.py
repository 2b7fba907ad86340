"""One process of a shard, as its parent sees it.

:mod:`laminar.hosting.pool` says why shards are not the workers of a pool.
"""

from __future__ import annotations

import multiprocessing
import signal
from contextlib import suppress
from typing import Final

import anyio

from laminar.hosting.host import LIKELY_CAUSES
from laminar.net.handover import HandedNetwork
from laminar.sharding.shard import READY, Shard, run_shard

# A child must not share threads, event loop or sockets with its parent.
_CONTEXT: Final = multiprocessing.get_context("spawn")

POLL_INTERVAL_S: Final = 0.5
"""Interval for polling a process's exit status."""


class ShardProcess:
    """A handle on one shard process, from spawn to exit."""

    def __init__(self, shard: Shard, network: HandedNetwork) -> None:
        self.number = shard.number
        self._output: list[str] = []
        self._control, control = _CONTEXT.Pipe()
        arguments = (shard, network, control)
        self._process = _CONTEXT.Process(target=run_shard, args=arguments, name=f"{shard.number}")
        self._process.start()
        network.close()
        control.close()

    @property
    def pid(self) -> int | None:
        """The process id."""
        return self._process.pid

    @property
    def is_ready(self) -> bool:
        """Whether the shard has reported that it is ready."""
        return READY in self._output

    async def wait_ready(self) -> None:
        """Wait until the shard is ready. Never returns if it fails; see :meth:`wait_ended`."""
        await anyio.wait_readable(self._control)
        self._listen()
        if not self.is_ready:
            await anyio.sleep_forever()

    def serve(self) -> None:
        """Tell the shard to start its function, once all shards are ready."""
        with suppress(OSError):  # it has just died
            self._control.send(READY)

    def dismiss(self) -> None:
        """Ask the shard to stop, by closing the control pipe."""
        self._control.close()

    def kill(self) -> None:
        """Kill the process if it is still running."""
        self._process.kill()

    async def wait_ended(self) -> str | None:
        """Wait for the process to exit; return the failure reason, or ``None`` on success."""
        while self._process.exitcode is None:
            # Forked children may outlive the process and keep the sentinel open.
            with anyio.move_on_after(POLL_INTERVAL_S):
                await anyio.wait_readable(self._process.sentinel)
        self._listen()
        code, name = self._process.exitcode or 0, f"shard {self.number}"
        why = [word for word in self._output if word != READY]
        if why:
            return f"{name} failed: {why[0]}"
        if code < 0:
            cause = LIKELY_CAUSES.get(-code, "")
            return f"{name} was killed by {signal.Signals(-code).name}{cause}"
        if code:
            return f"{name} exited with code {code}"
        return None if self.is_ready else f"{name} exited before it was ready"

    def _listen(self) -> None:
        """Read the pending messages from the control pipe."""
        with suppress(EOFError, OSError):
            while self._control.poll():
                self._output.append(self._control.recv())
