"""Tracks the calls of a user's function within a task, which may call it for several partitions.

The driver shows the stack of a call that is slow or hangs. It also collects the results of finished
calls, so that a retry of the task need not repeat them.
"""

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
"""A longer stack is shown without the frames in its middle."""

_RUNTIME_MODULES: Final = ("laminar.", "concurrent.futures.", "contextlib", "threading")
_EXECUTOR_MODULE: Final = "laminar.batch.worker.executor"


class Call(NamedTuple):
    """A call of the user's code that has not returned."""

    partition: int | None
    """None if the call is the whole task."""
    thread_id: int
    computing_s_at_start: float
    """The task's computing time at the start of the call."""


def raised_by_user(error: E) -> E:
    """Mark ``error`` as the report of an exception in the user's code, which a retry may avoid."""
    vars(error)["_is_raised_by_user"] = True
    return error


def is_raised_by_user(error: BaseException) -> bool:
    """Whether ``error`` has the mark of :func:`raised_by_user`."""
    return "_is_raised_by_user" in vars(error)


def format_user_stack(call: Call) -> str:
    """Format the stack of a running call from the user's outermost frame; empty if there is none.

    An engine may run the user's code in a thread that Python did not start, so such threads are
    searched after the call's own thread.
    """
    frame_by_thread = sys._current_frames()
    # This function's own frame would form a cycle, which keeps the variables of all frames alive.
    del frame_by_thread[threading.get_ident()]
    native_frames = list(filter(_is_in_native_thread, frame_by_thread.values()))
    for innermost_frame in (frame_by_thread.get(call.thread_id), *native_frames):
        if innermost_frame is None:
            continue
        stack = _user_stack(innermost_frame)
        if stack:
            frames_per_end = FRAMES_MAX // 2
            del stack[frames_per_end:-frames_per_end]
            lines = traceback.StackSummary.extract(iter(stack)).format()
            return "".join(lines).rstrip()
    return ""


def _user_stack(innermost_frame: FrameType) -> list[tuple[FrameType, int]]:
    """The frames and line numbers of a thread, from the user's outermost frame inwards."""
    stack = list(traceback.walk_stack(innermost_frame))
    stack.reverse()
    modules = [_module_name(frame) for frame, _ in stack]
    # The main thread begins with the frames that have started the process.
    start = modules.index(_EXECUTOR_MODULE) if _EXECUTOR_MODULE in modules else 0
    for depth in range(start, len(stack)):
        if not modules[depth].startswith((*_RUNTIME_MODULES, "datafusion.")):
            return stack[depth:]
    return []


def _is_in_native_thread(innermost_frame: FrameType) -> bool:
    """Whether a stack has no frame of the modules with which a worker starts its threads."""
    modules = (_module_name(frame) for frame, _ in traceback.walk_stack(innermost_frame))
    return not any(module.startswith(_RUNTIME_MODULES) for module in modules)


def _module_name(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


class FinishedCalls:
    """The results of a task's calls, which become durable in the background. Thread-safe."""

    def __init__(self) -> None:
        self._pending_flushes: dict[int, Callable[[], Any]] = {}
        self._durable_results: dict[int, Any] = {}
        self._pending_since: float | None = None
        self._first_error: Exception | None = None
        self._flush_lock = threading.Lock()

    def add(self, partition: int, flush: Callable[[], Any]) -> None:
        """Record a finished call. ``flush`` waits until its result is durable, and returns it."""
        self._pending_flushes[partition] = flush
        self._pending_since = self._pending_since or time.monotonic()

    def claim_flush(self, age_s: float) -> bool:
        """Whether the caller should start a :meth:`flush`, because a result has waited ``age_s``.

        A true answer resets the timer, so that the same result does not start a second flush.
        """
        if self._pending_since is None or time.monotonic() - self._pending_since < age_s:
            return False
        self._pending_since = None
        return True

    def flush(self) -> dict[int, Any]:
        """Wait until the pending results are durable, and return them by partition.

        An error is not raised here, but kept for :meth:`results`.
        """
        new_results = {}
        with self._flush_lock:
            try:
                for partition in list(self._pending_flushes):
                    flush_partition = self._pending_flushes.pop(partition)
                    new_results[partition] = flush_partition()
            except Exception as error:  # noqa: BLE001 - raised by results
                self._first_error = self._first_error or error
            self._durable_results |= new_results
        return new_results

    def results(self, partitions: Iterable[int]) -> list[Any]:
        """Wait until all results are durable, and return the results of ``partitions``."""
        self.flush()
        if self._first_error is not None:
            raise self._first_error
        return [self._durable_results[partition] for partition in partitions]
