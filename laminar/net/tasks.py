"""Helpers to release what an object owns, from its ``__aexit__`` or after a failed start."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Any

import anyio


async def leave(stack: AsyncExitStack, error: BaseException | None) -> None:
    """Exit the contexts of ``stack``, which include a task group, from an ``__aexit__``.

    The group would wrap an exception from the user's block in an exception group, so ``error`` is
    passed on only if it is a cancellation.
    """
    # If cleanup has raised too, that exception is the one propagating. Passing another one to the
    # stack creates a ``__context__`` cycle, on which asyncio's task groups loop forever.
    handled = sys.exc_info()[1] or error
    cancelled = _is_cancellation(error) and _is_cancellation(handled)
    await leave_with(stack, handled if cancelled else None)


async def leave_with(stack: AsyncExitStack, error: BaseException | None) -> None:
    """Exit the contexts of ``stack``, passing them ``error``.

    :mod:`contextlib` may make a re-raised exception its own ``__context__``. The cycle is broken
    here, because code that walks the chain, such as another exit stack, would loop forever.
    """
    try:
        if error is None:
            await stack.__aexit__(None, None, None)
        else:
            await stack.__aexit__(type(error), error, error.__traceback__)
    except BaseException as raised:
        if raised.__context__ is raised:
            raised.__context__ = None
        raise


@contextmanager
def closed_on_error(resource: Any) -> Iterator[None]:
    """Close ``resource`` if the block fails or is cancelled."""
    try:
        yield
    except BaseException:
        resource.close()
        raise


def _is_cancellation(error: BaseException | None) -> bool:
    cancelled = anyio.get_cancelled_exc_class()
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(cancelled) is not None
    return isinstance(error, cancelled)
