"""One process of a shard, as its parent sees it."""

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

LOOK_INTERVAL_S: Final = 0.5
"""How often a process is looked after that says nothing."""


class ShardProcess:
    """A process from its start to its end."""

    def __init__(self, shard: Shard, network: HandedNetwork) -> None:
        self.number = shard.number
        self._said: list[str] = []
        self._control, control = _CONTEXT.Pipe()
        arguments = (shard, network, control)
        self._process = _CONTEXT.Process(target=run_shard, args=arguments, name=f"{shard.number}")
        self._process.start()
        network.close()
        control.close()

    @property
    def pid(self) -> int | None:
        """Of the process."""
        return self._process.pid

    @property
    def is_ready(self) -> bool:
        """Whether it could serve."""
        return READY in self._said

    async def wait_ready(self) -> None:
        """Wait until it could serve. One that fails never does: :meth:`wait_ended` tells that."""
        await anyio.wait_readable(self._control)
        self._listen()
        if not self.is_ready:
            await anyio.sleep_forever()

    def serve(self) -> None:
        """All are ready: its function is to begin."""
        with suppress(OSError):  # it has just died
            self._control.send(READY)

    def dismiss(self) -> None:
        """Let it know that it is to leave."""
        self._control.close()

    def kill(self) -> None:
        """End it at once, if it still runs."""
        self._process.kill()

    async def wait_ended(self) -> str | None:
        """Wait until the process has ended; returns why, unless its work was done."""
        while self._process.exitcode is None:
            # Processes that it has forked may live on, and hold the sentinel.
            with anyio.move_on_after(LOOK_INTERVAL_S):
                await anyio.wait_readable(self._process.sentinel)
        self._listen()
        code, name = self._process.exitcode or 0, f"shard {self.number}"
        why = [word for word in self._said if word != READY]
        if why:
            return f"{name} failed: {why[0]}"
        if code < 0:
            cause = LIKELY_CAUSES.get(-code, "")
            return f"{name} was killed by {signal.Signals(-code).name}{cause}"
        if code:
            return f"{name} exited with code {code}"
        return None if self.is_ready else f"{name} exited before it was ready"

    def _listen(self) -> None:
        """Take in what it has said."""
        try:
            while self._control.poll():
                self._said.append(self._control.recv())
        except (EOFError, OSError):
            pass
