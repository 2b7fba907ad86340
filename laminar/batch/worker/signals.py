"""Shares a worker's main thread and signals with the user's function.

Python runs signal handlers only in the main thread, so a function that sets an alarm must run
there. The worker's own signal, SIGTERM, must then neither wait for that function nor reach the
processes that it forks.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from io import FileIO
from queue import SimpleQueue
from typing import Any, NoReturn

from laminar.support.forks import keep_private


class MainThread(Executor):
    """Runs the submitted functions in order, in the thread that calls :meth:`serve`."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Callable[[], object], Future[Any]]] = SimpleQueue()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See ``concurrent.futures.Executor``."""
        future: Future[Any] = Future()
        self._queue.put((partial(function, *args, **kwargs), future))
        return future

    def serve(self) -> NoReturn:
        """Run functions until the process exits."""
        while True:
            _run(*self._queue.get())


def _run(function: Callable[[], object], future: Future[Any]) -> None:
    try:
        future.set_result(function())
    except BaseException as error:  # noqa: BLE001 - the future reports it, as in a thread pool
        future.set_exception(error)
    signal.alarm(0)  # a call that has failed may leave its alarm, which would hit another task


class Termination:
    """Receives SIGTERM for this process, but not for its forks. Create it in the main thread."""

    def __init__(self) -> None:
        read_end, write_end = os.pipe()
        os.set_blocking(write_end, False)
        self._receiver, self._sender = FileIO(read_end, "r"), FileIO(write_end, "w")
        keep_private(self._receiver, self._sender)
        self._forking = threading.local()
        # Python writes a signal's number at once, even while the main thread is in native code.
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        signal.signal(signal.SIGTERM, self._on_signal)
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_child
        )

    def wait(self) -> None:
        """Block until the process has received SIGTERM."""
        while signal.SIGTERM not in self._receiver.read(256):
            pass

    def _on_signal(self, *_: object) -> None:
        """Write the number again, because an event loop may have replaced the wakeup descriptor."""
        self._sender.write(bytes([signal.SIGTERM]))

    def _block(self) -> None:
        """Keep a signal pending that reaches the child before it has dropped the handler."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset_in_child(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._on_signal:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._unblock()
