"""Barrier alignment of the inputs of a join or a union."""

from __future__ import annotations

import anyio

from laminar.wire.messages import Barrier


class Gate:
    """Blocks each input of a stage at a barrier until all inputs have reached it."""

    def __init__(self, sides: int) -> None:
        self._sides = sides
        self._held: dict[int, int] = {}
        """The checkpoint that each held input is at."""
        self._opened = anyio.Event()

    async def arrive(self, side: int, barrier: Barrier) -> bool:
        """Whether this input is the last one, which then calls :meth:`open`; the others wait."""
        self._held[side] = barrier.barrier.checkpoint_id
        if len(self._held) == self._sides:
            return True
        await self._opened.wait()
        return False

    def open(self) -> None:
        """Unblock all inputs."""
        self._held.clear()
        self._opened.set()
        self._opened = anyio.Event()
