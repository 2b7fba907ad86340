"""Failure classification: whether an exception in an epoch is recoverable or fatal."""

from __future__ import annotations

from typing import Final

from laminar.checkpoint.messages import Failure
from laminar.errors import (
    ClosedError,
    CorruptObjectError,
    NotFoundError,
    RemoteError,
    UnknownPeerError,
)

ABSENT: Final = (RemoteError, UnknownPeerError)
"""Errors of absent peers: a departed node has no address, and a new one may not be known yet."""


def cause_of(error: Exception) -> Exception:
    """The first exception in ``error``, possibly a group, that is not caused by another.

    An error or a lost peer in one task often surfaces as a closed exchange in another.
    """
    if isinstance(error, ExceptionGroup):
        error = error.split((*ABSENT, ClosedError))[1] or error.subgroup(ABSENT) or error
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


def failure_of(cause: Exception, *, restoring: bool) -> Failure:
    """Classify ``cause``: the loss of a peer ends only the epoch, not the job.

    Corrupt or missing data while a node is ``restoring`` its state indicates a damaged checkpoint.
    """
    damaged = restoring and isinstance(cause, (CorruptObjectError, NotFoundError))
    fatal = not damaged and not isinstance(cause, ABSENT)
    return Failure(f"{type(cause).__name__}: {cause}", fatal, damaged)
