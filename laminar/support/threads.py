"""Runs a job in another thread than its caller's, where signal handlers cannot raise inside it.

A handler's exception may have any type, and much code would take it for an error of its own: the
planner would fall back to a worse plan, and ``Path.exists`` would answer no. The calling thread
only waits, and runs what must stay in it: the user's readers and callbacks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread, get_ident, local
from typing import Any, Final, TypeVar

from laminar.support.interrupts import WAIT_S, is_interrupt
from laminar.support.loop_thread import Call, LoopThread, Reply

_T = TypeVar("_T")

ABANDON_S: Final = 1.0
"""How long a cancelled caller waits for work that has had no effect yet, such as planning."""

CLEAN_UP_MAX_S: Final = 30.0
"""How long an interrupted caller waits for any other work to clean up."""

_waiting = local()


class Caller:
    """The thread that has made a blocking call, as the threads that do the work see it."""

    def __init__(self) -> None:
        self.cancellation: BaseException | None = None
        """What the work raises at its next :meth:`check`."""
        self.on_cancel: Callable[[], object] = lambda: None
        """Set by the work, to end a wait. It is called in any thread."""
        self.has_effects = False
        """Set by the work before a :meth:`check` after which it may change something."""
        self._identity = get_ident()
        self._requests: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self.is_interrupted = False
        """Whether the caller raises an exception, whatever the work returns."""
        self._unanswered: set[Reply[Any]] = set()
        self.returned: Reply[None] = Reply()
        """Sent by the calling thread when its call returns or raises."""

    def wait_until_returned(self) -> None:
        """Wait for a cancelled call, unless the user's code blocks it, as a waiting reader does."""
        for _ in range(round(CLEAN_UP_MAX_S / ABANDON_S)):
            if self.returned.wait(ABANDON_S) or self._unanswered:
                return

    def is_current(self) -> bool:
        """Whether this code runs in the calling thread, as a callback or signal handler does."""
        return get_ident() == self._identity

    def cancel(self, error: BaseException) -> None:
        """Make the work raise ``error``, without waiting. For any thread, and signal handlers."""
        self.cancellation = self.cancellation or error
        self.on_cancel()

    def check(self) -> None:
        """Raise the cancellation, if there is one."""
        if self.cancellation is not None:
            raise self.cancellation

    def run(self, function: Callable[[], _T]) -> _T:
        """Have the caller run ``function``, and wait for its result.

        The user's objects may belong to that thread, as an SQLite connection does.
        """

        def run_unless_cancelled() -> _T:
            self.check()
            return function()

        return self._request(run_unless_cancelled)

    def wrap(self, callback: Callable[[_T], object]) -> Callable[[_T], None]:
        """Return a function that has the caller run ``callback``, also during a clean-up."""

        def request(argument: _T) -> None:
            with suppress(_Interrupted):  # the caller cancels the work instead
                self._request(partial(callback, argument))

        return request

    def _request(self, function: Callable[[], _T]) -> _T:
        if self.is_current():
            return function()
        reply: Reply[_T] = Reply()
        self._unanswered.add(reply)
        self._requests.put(partial(_answer, function, reply))
        try:
            while not reply.wait(ABANDON_S):
                if self.is_interrupted:  # it has left, or the interrupt has lost this request
                    raise _Interrupted
        finally:
            self._unanswered.remove(reply)
        return reply.result()

    def wait_for(self, work: Callable[[], _T]) -> _T:
        """Run ``work`` in a new thread, and wait. An exception in this thread cancels it."""
        outcome: Reply[_T] = Reply()

        def run() -> None:
            try:
                self.check()
                outcome.send(work())
            except BaseException as error:  # noqa: BLE001 - raised by result()
                outcome.fail(error)
            self._wake()

        thread = Thread(target=copy_context().run, args=[run], name="laminar-call", daemon=True)
        try:
            thread.start()
            self._serve(outcome)
        except BaseException:
            self.is_interrupted = True
            self.cancel(_Interrupted())
            self._serve(outcome, CLEAN_UP_MAX_S)
            raise
        if not outcome.has_arrived:
            self.is_interrupted = True
            self.check()
        thread.join()
        return outcome.result()

    def _wake(self) -> None:
        self._requests.put(lambda: None)

    def _serve(self, outcome: Reply[Any], timeout_s: float = math.inf) -> None:
        """Run requests until ``outcome`` has arrived, or cancelled work can be abandoned."""
        deadline, abandon_at = time.monotonic() + timeout_s, math.inf
        outer, _waiting.caller = getattr(_waiting, "caller", None), self
        try:
            while not outcome.has_arrived and (now := time.monotonic()) < deadline:
                if self.cancellation is not None and not self.has_effects:
                    abandon_at = min(abandon_at, now + ABANDON_S)
                    if now > abandon_at:
                        return
                try:
                    request = self._requests.get(timeout=WAIT_S)
                except Empty:
                    request = partial(outcome.wait, 0)
                request()
        finally:
            _waiting.caller = outer


class _Interrupted(KeyboardInterrupt):
    """Stands in for the caller's exception in other threads, which would alter its traceback."""


def _answer(function: Callable[[], _T], reply: Reply[_T]) -> None:
    try:
        reply.send(function())
    except _Interrupted as error:  # the interrupt itself came before this request
        reply.fail(error)
    except BaseException as error:
        if not isinstance(error, Exception) or is_interrupt(error):
            reply.fail(_Interrupted())
            raise
        reply.fail(error)


def check_cancelled() -> None:
    """Raise if this thread works for a call that was cancelled; see :meth:`Caller.run`."""
    if (caller := getattr(_waiting, "caller", None)) is not None:
        caller.check()


def run_in_thread(work: Callable[[], Awaitable[_T]], caller: Caller | None = None) -> _T:
    """Run ``work`` on a new event loop. This thread may already have one, as in a notebook.

    An exception in this thread, such as Ctrl-C, cancels ``work``, and is raised once it has ended.
    """
    waiting = caller or Caller()
    with LoopThread("laminar-job", "job") as thread:
        call: Call[_T] = Call(thread, work)
        call.on_end = waiting._wake
        try:
            call.start()
            waiting._serve(call)
        except BaseException:
            waiting.is_interrupted = True
            call.cancel()
            waiting._serve(call)
            raise
    return call.result()
