"""Fan-out helpers: run an action for every target, and report the failures together."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

from laminar.errors import FanOutError, LaminarError

Key = TypeVar("Key", bound=str)


async def collect(
    failures: dict[Key, LaminarError], key: Key, action: Callable[[], Awaitable[None]]
) -> None:
    """Run ``action``, and record a ``LaminarError`` that it raises under ``key``."""
    try:
        await action()
    except LaminarError as error:
        failures[key] = error


def raise_failures(what: str, failures: Mapping[Key, LaminarError]) -> None:
    """Raise the :func:`combined` error of ``failures``, if there are any."""
    if failures:
        raise combined(what, failures)


def combined(what: str, failures: Mapping[Key, LaminarError]) -> LaminarError:
    """Return the failure itself if all have the same message, and otherwise a ``FanOutError``."""
    distinct = {str(error): error for error in failures.values()}
    return next(iter(distinct.values())) if len(distinct) == 1 else FanOutError(what, failures)
