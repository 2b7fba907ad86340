"""Exception groups: selecting the error to report to the user."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NoReturn

import anyio

from laminar.errors import LaminarError, RemoteError, WorkerError


def root_cause(error: BaseException) -> BaseException:
    """Return the root cause of a failed group, ranking bugs first and lost peers last.

    A failure reaches other tasks as a broken or closed queue, which does not explain the cause.
    """

    def rank(leaf: BaseException) -> int:
        if isinstance(leaf, anyio.BrokenResourceError | anyio.ClosedResourceError):
            return 3
        if not isinstance(leaf, LaminarError):
            return 0
        return 2 if isinstance(leaf, RemoteError) else 1

    return min(leaves_of(error), key=rank)


def most_relevant(error: BaseException) -> BaseException:
    """The Laminar error that explains a failed job, or ``error`` if it has any other error."""
    leaves = list(leaves_of(error))
    if not all(isinstance(leaf, LaminarError) for leaf in leaves):
        return error
    return min(leaves, key=lambda leaf: isinstance(leaf, WorkerError))


def raise_most_relevant(group: BaseExceptionGroup[BaseException]) -> NoReturn:
    """Raise :func:`most_relevant` with its own cause; with the group, it would be printed twice."""
    error = most_relevant(group)
    raise error from error.__cause__


def leaves_of(error: BaseException) -> Iterator[BaseException]:
    """Flatten ``error`` into its non-group exceptions, in order."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves_of(inner)
    else:
        yield error
