"""Readiness: waits until enough members are reachable, and logs what is missing."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager

import anyio

from laminar.errors import NAMED_MAX, ClosedError
from laminar.model import NodeId
from laminar.node.doctor.diagnosis import names
from laminar.node.event_logger import log
from laminar.node.events import Event

Watch = AbstractAsyncContextManager[AsyncIterator[object]]


async def wait_ready(
    count: int,
    reachable: Callable[[], Awaitable[list[NodeId]]],
    watches: Iterable[Watch],
    problems: Callable[[], tuple[str, ...]],
    warning_s: float,
) -> list[NodeId]:
    """Wait for ``count`` nodes, checking at each event of ``watches``; warn after ``warning_s``."""
    changed = anyio.Event()

    async def note(watch: Watch) -> None:
        async with watch as changes:
            async for _ in changes:
                changed.set()

    async def warn() -> None:
        await anyio.sleep(warning_s)
        why = ". ".join(problems()[:NAMED_MAX]) or "Start the others, or run `laminar doctor`"
        text = f"ready() has waited {warning_s:g} s for {count} nodes, and has {names(nodes)}"
        log(Event("not_ready", f"{text}. {why}"))

    nodes: list[NodeId] = []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(warn)
        for watch in watches:
            tasks.start_soon(note, watch)
        while True:
            changed = anyio.Event()
            nodes = await reachable()
            if len(nodes) >= count:
                tasks.cancel_scope.cancel()
                return nodes
            await changed.wait()
    raise ClosedError("unreachable")
