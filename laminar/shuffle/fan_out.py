"""Fan-out helpers: run an action for every target, and report the failures together."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TypeAlias, TypeVar

import anyio

from laminar.errors import FanOutError, LaminarError

Key = TypeVar("Key", bound=str)
Action: TypeAlias = Callable[[], Awaitable[None]]


async def run_all(actions: Iterable[tuple[Key, Action]]) -> dict[Key, LaminarError]:
    """Run ``actions`` concurrently, and return each ``LaminarError`` under its action's key."""
    failures: dict[Key, LaminarError] = {}

    async def run(key: Key, action: Action) -> None:
        try:
            await action()
        except LaminarError as error:
            failures[key] = error

    async with anyio.create_task_group() as tasks:
        for key, action in actions:
            tasks.start_soon(run, key, action)
    return failures


def raise_failures(what: str, failures: Mapping[Key, LaminarError]) -> None:
    """Raise the :func:`combined` error of ``failures``, if there are any."""
    if failures:
        raise combined(what, failures)


def combined(what: str, failures: Mapping[Key, LaminarError]) -> LaminarError:
    """Return the failure itself if all have the same message, and otherwise a ``FanOutError``."""
    distinct = {str(error): error for error in failures.values()}
    return next(iter(distinct.values())) if len(distinct) == 1 else FanOutError(what, failures)
