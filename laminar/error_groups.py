"""Groups of exceptions: which of them to tell the user."""

from __future__ import annotations

from collections.abc import Iterator

import anyio

from laminar.errors import LaminarError, RemoteError


def root_cause(error: BaseException) -> BaseException:
    """The error that explains a failed group: a bug before anything, a lost peer only at last.

    Between tasks a failure shows as a queue that broke or was closed, which explains nothing.
    """

    def rank(leaf: BaseException) -> int:
        if isinstance(leaf, anyio.BrokenResourceError | anyio.ClosedResourceError):
            return 3
        if not isinstance(leaf, LaminarError):
            return 0
        return 2 if isinstance(leaf, RemoteError) else 1

    return min(leaves_of(error), key=rank)


def leaves_of(error: BaseException) -> Iterator[BaseException]:
    """All exceptions in ``error`` that are no groups, in order."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves_of(inner)
    else:
        yield error
