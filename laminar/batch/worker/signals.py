"""Shares a worker's main thread and signals with the user's function.

Python runs signal handlers only in the main thread, so a function that sets an alarm must run
there. The worker's own signal, SIGTERM, must then neither wait for that function nor reach the
processes that it forks. Nor may it reach a handler of that function, which could fail the job or
cut a result short.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial, wraps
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
    cancel_alarm()


def cancel_alarm() -> None:
    """Cancel an alarm that the function has left, which would interrupt the worker's own code."""
    if threading.current_thread() is threading.main_thread():
        signal.alarm(0)


class Termination:
    """Receives SIGTERM for this process, but not for its forks. Create it in the main thread.

    From then on, a handler for SIGTERM that is passed to ``signal.signal`` applies only to forks.
    Blocking the signal and calling ``sigwait`` would need no such wrapper, but subprocesses inherit
    the mask: they could not be terminated, and leaving a spawned pool would hang.
    """

    def __init__(self) -> None:
        self.has_arrived = False
        self._pid = os.getpid()
        self._handler_of_forks: Any = signal.SIG_DFL
        self._install = signal.signal
        read_end, write_end = os.pipe()
        os.set_blocking(write_end, False)
        self._receiver, self._sender = FileIO(read_end, "r"), FileIO(write_end, "w")
        keep_private(self._receiver, self._sender)
        self._forking = threading.local()
        # Python writes a signal's number at once, even while the main thread is in native code.
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        signal.signal(signal.SIGTERM, self._on_signal)

        @wraps(signal.signal)  # a function, which libraries can still pickle by that name
        def set_handler(signalnum: int, handler: Any) -> Any:
            return self._set_handler(signalnum, handler)

        signal.signal = set_handler
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_child
        )

    def wait(self) -> None:
        """Block until the process has received SIGTERM."""
        while signal.SIGTERM not in self._receiver.read(256):
            pass

    def _set_handler(self, signalnum: int, handler: Any) -> Any:
        if signalnum != signal.SIGTERM or os.getpid() != self._pid:
            return self._install(signalnum, handler)
        self._install(signalnum, self._on_signal)  # raises outside the main thread, as usual
        previous = self._handler_of_forks
        self._handler_of_forks = signal.SIG_DFL if handler == self._on_signal else handler
        return previous

    def _on_signal(self, *_: object) -> None:
        """Write the number again, because an event loop may have replaced the wakeup descriptor."""
        self.has_arrived = True
        self._sender.write(bytes([signal.SIGTERM]))

    def _block(self) -> None:
        """Keep a signal pending that reaches the child before it has dropped the handler."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset_in_child(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._on_signal:
            self._install(signal.SIGTERM, self._handler_of_forks)
        self._unblock()
