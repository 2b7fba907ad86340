"""Closes what a program has left open, at the last moment at which threads still run."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack

_callbacks: dict[Callable[[], object], None] = {}
_hooked_pids: set[int] = set()

os.register_at_fork(after_in_child=_callbacks.clear)


def at_exit(callback: Callable[[], object]) -> None:
    """Call ``callback`` once when this process exits, before those that were added earlier.

    The program's own ``atexit`` hooks run first, because they may still use what it closes.
    """
    _callbacks[callback] = None
    if os.getpid() in _hooked_pids:
        return
    _hooked_pids.add(os.getpid())
    atexit.register(id, _AfterExitHooks())
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None:
        from multiprocessing.util import Finalize

        Finalize(None, _run_unless_threads_remain, exitpriority=-100)  # it may skip atexit


def cancel_at_exit(callback: Callable[[], object]) -> None:
    """Undo :func:`at_exit`."""
    _callbacks.pop(callback, None)


class _AfterExitHooks:
    """An argument of an exit hook. ``atexit`` releases those once all hooks have run."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    def __del__(self) -> None:
        if os.getpid() == self._pid:
            _run_callbacks()


def _run_unless_threads_remain() -> None:
    """A child of ``multiprocessing`` runs its finalizers before it waits for its threads."""
    others = set(threading.enumerate()) - {threading.current_thread()}
    if all(thread.daemon for thread in others):
        _run_callbacks()


def _run_callbacks() -> None:
    with ExitStack() as stack:  # runs all even if one fails
        for callback in list(_callbacks):
            stack.callback(callback)
        _callbacks.clear()
