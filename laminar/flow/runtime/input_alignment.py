"""Barrier alignment of the inputs of a join or a union."""

from __future__ import annotations

import anyio


class Gate:
    """Blocks each input of a stage at a barrier until all inputs have reached it."""

    def __init__(self, sides: int) -> None:
        self._sides = sides
        self._held: set[int] = set()
        self._opened = anyio.Event()

    async def arrive(self, side: int) -> bool:
        """Whether this input is the last one, which then calls :meth:`open`; the others wait."""
        self._held.add(side)
        if len(self._held) == self._sides:
            return True
        await self._opened.wait()
        return False

    def open(self) -> None:
        """Unblock all inputs."""
        self._held.clear()
        self._opened.set()
        self._opened = anyio.Event()
