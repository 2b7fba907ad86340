"""Interrupts: the exceptions that signal handlers raise in the main thread, at any line.

An interrupt can have any type. A task queue's time limit is an ordinary ``Exception``, and
``TimeoutError`` is an ``OSError``, so code that translates the errors of a disk or a library
catches them too. An interrupt is therefore recognized by its traceback instead.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from functools import wraps
from itertools import pairwise
from traceback import walk_tb
from typing import Final, ParamSpec, TypeVar

from laminar.errors import ClosedError

_T = TypeVar("_T")
_P = ParamSpec("_P")

WAIT_S: Final = 0.2
"""The longest single wait. polars makes SIGINT restart a wait that has no timeout."""

_SHUTDOWN: Final = re.compile(r"interpreter shutdown|register atexit after shutdown")


def is_interrupt(error: BaseException) -> bool:
    """Whether ``error``, which this thread has caught, comes from a signal handler."""
    if isinstance(error, KeyboardInterrupt):  # its default handler has no frame
        return True
    # A handler is called with the frame that it interrupts, which precedes its own.
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    for caller, callee in pairwise(frames):
        for value in callee.f_locals.values():
            arguments = value if type(value) is tuple else (value,)
            if any(argument is caller for argument in arguments):
                return True
    return False


def raise_if_interrupt(error: BaseException) -> None:
    """For an ``except`` clause that would handle an interrupt as if it were its own error."""
    if is_interrupt(error):
        raise error


def passes_interrupts(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Make a blocking entry point raise an interrupt itself, not an error made from it.

    The entry point also explains Python's refusal of new threads at the program's exit.
    """

    @wraps(function)
    def call(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        earlier = sys.exception()  # the caller may be cleaning up after another interrupt
        try:
            return function(*args, **kwargs)
        except Exception as error:
            interrupt = _interrupt_behind(error, earlier)
            if interrupt is None and type(error) is RuntimeError and _SHUTDOWN.search(str(error)):
                raise ClosedError(
                    f"the program is exiting ({error}): make this call before the main thread "
                    "ends, and not in an atexit hook"
                ) from error
            if interrupt is None or interrupt is error:
                raise
        raise interrupt

    return call


def _interrupt_behind(error: BaseException, earlier: BaseException | None) -> BaseException | None:
    link: BaseException | None = error
    seen = {id(earlier)}
    while link is not None and id(link) not in seen:
        if is_interrupt(link):
            return link
        seen.add(id(link))
        link = link.__context__
    return None
