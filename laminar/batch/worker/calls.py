"""What a worker tells about the calls of a task: where one is now, and which have finished."""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, Final, NamedTuple, TypeVar

E = TypeVar("E", bound=Exception)

FRAMES_MAX: Final = 12
_OWN_MODULES: Final = ("laminar.", "concurrent.futures.", "contextlib")


class Call(NamedTuple):
    """A call of the user's code that has not returned."""

    partition: int | None
    """None if the call is the whole task."""
    thread: int
    computed_s: float
    """The task's computing time at the start of the call."""


def raised_by_user(error: E) -> E:
    """Mark ``error`` as the report of an exception in the user's code, which a retry may avoid."""
    vars(error)["_is_raised_by_user"] = True
    return error


def is_raised_by_user(error: BaseException) -> bool:
    """Whether ``error`` has the mark of :func:`raised_by_user`."""
    return "_is_raised_by_user" in vars(error)


def stack_of(call: Call) -> str:
    """The user's frames. An engine may run them in a thread that Python did not start."""
    frames = sys._current_frames()
    foreign = (frame for frame in frames.values() if _is_foreign(frame))
    for frame in (frames.get(call.thread), *foreign):
        stack = list(traceback.walk_stack(frame))[::-1] if frame else []
        first = next((at for at, (outer, _) in enumerate(stack) if _is_users(outer)), None)
        if first is not None:
            shown = stack[first:]
            del shown[FRAMES_MAX // 2 : -FRAMES_MAX // 2]
            return "".join(traceback.StackSummary.extract(iter(shown)).format()).rstrip()
    return ""


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def _is_users(frame: FrameType) -> bool:
    return not _module(frame).startswith((*_OWN_MODULES, "threading", "datafusion."))


def _is_foreign(frame: FrameType) -> bool:
    modules = (_module(outer) for outer, _ in traceback.walk_stack(frame))
    return not any(module.startswith((*_OWN_MODULES, "threading")) for module in modules)


class FinishedCalls:
    """The results of a task's calls, which become durable in the background. Thread-safe."""

    def __init__(self) -> None:
        self._pending: dict[int, Callable[[], Any]] = {}
        self._durable: dict[int, Any] = {}
        self._oldest_at: float | None = None
        self._error: Exception | None = None
        self._flushing = threading.Lock()

    def add(self, partition: int, flush: Callable[[], Any]) -> None:
        """``flush`` waits until the result is durable, and returns it."""
        self._pending[partition] = flush
        self._oldest_at = self._oldest_at or time.monotonic()

    def is_due(self, age_s: float) -> bool:
        """Whether a result has waited that long for :meth:`flush`; true once for each."""
        if self._oldest_at is None or time.monotonic() - self._oldest_at < age_s:
            return False
        self._oldest_at = None
        return True

    def flush(self) -> dict[int, Any]:
        """The results that this call has made durable. An error is kept for :meth:`results`."""
        new = {}
        with self._flushing:
            try:
                for partition in list(self._pending):
                    new[partition] = self._pending.pop(partition)()
            except Exception as error:  # noqa: BLE001 - raised by results
                self._error = self._error or error
            self._durable |= new
        return new

    def results(self, partitions: Iterable[int]) -> list[Any]:
        """Wait until these are durable."""
        self.flush()
        if self._error is not None:
            raise self._error
        return [self._durable[partition] for partition in partitions]
