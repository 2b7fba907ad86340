"""An event loop in a background thread, which serves blocking callers.

Invariant: an exception at any line of the calling thread, as from a signal handler, reaches the
caller unchanged, cancels the call, and leaves the loop usable. So the caller catches nothing that a
handler may raise, and takes no lock that the loop needs. AnyIO's portal does both.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from contextvars import Context, copy_context
from functools import partial
from inspect import isawaitable
from io import FileIO
from typing import Any, Final, Generic, ParamSpec, Self, TypeVar, overload

import anyio
from anyio.abc import TaskGroup

from laminar.errors import ClosedError
from laminar.support.exits import at_exit
from laminar.support.forks import is_inherited, keep_private, refuse_after_fork
from laminar.support.interrupts import WAIT_S

_T = TypeVar("_T")
_P = ParamSpec("_P")

_log = logging.getLogger(__name__)

EXIT_LEAVE_S: Final = 2.0
EXIT_CANCEL_S: Final = 3.0
"""How long an exiting program waits for its open blocks to end, and then for their cancellation."""

_running: set[LoopThread] = set()


class Reply(Generic[_T]):
    """Passes one value or error to a thread that waits for it."""

    def __init__(self) -> None:
        self.has_arrived = False
        self._value: Any = None
        self._errors: list[BaseException] = []
        self._waiter = threading.Lock()
        self._waiter.acquire()

    def send(self, value: _T) -> None:
        """Give the reply; only the first counts."""
        if not self.has_arrived:
            self._value, self.has_arrived = value, True
            self._waiter.release()

    def fail(self, error: BaseException) -> None:
        """Give an error as the reply."""
        if not self.has_arrived:
            self._errors.append(error)
            self.has_arrived = True
            self._waiter.release()

    def run(self, step: Callable[[Self], object]) -> None:
        """Call ``step``; an error of it becomes the reply."""
        try:
            step(self)
        except Exception as error:  # noqa: BLE001 - raised by result()
            self.fail(error)

    def wait(self, timeout_s: float = math.inf) -> bool:
        """Return whether the reply has arrived within ``timeout_s``."""
        deadline = time.monotonic() + timeout_s
        while not self.has_arrived and timeout_s > 0:
            self._waiter.acquire(timeout=min(WAIT_S, timeout_s))
            timeout_s = deadline - time.monotonic()
        return self.has_arrived

    def result(self) -> _T:
        """Return or raise the reply, once."""
        if self._errors:
            raise self._errors.pop()  # a reference from here would form a cycle
        value: _T = self._value
        return value


class Call(Reply[_T]):
    """A task that runs ``function``, which may be async, for another thread.

    If the caller abandons it too late to cancel it, ``undo`` gets the result.
    """

    def __init__(
        self,
        thread: LoopThread,
        function: Callable[[], object],
        undo: Callable[[_T], Awaitable[object]] | None = None,
    ) -> None:
        super().__init__()
        self.on_end: Callable[[], object] | None = None
        """Called on the event loop once the task has its result."""
        self._thread, self._function, self._undo = thread, function, undo
        self._scope: anyio.CancelScope | None = None
        self._is_cancelled = self.has_succeeded = False

    def start(self) -> None:
        """Start the task, with the caller's context variables."""
        self._thread.post(self._spawn, copy_context())

    def wait(self, timeout_s: float = math.inf) -> bool:
        """Return whether the task has ended within ``timeout_s``."""
        deadline = time.monotonic() + timeout_s
        while not super().wait(min(WAIT_S, deadline - time.monotonic())):
            if self._thread.has_ended:
                self.fail(self._thread.closed_error())
            elif time.monotonic() >= deadline:
                return False
        return True

    def cancel(self) -> None:
        """Cancel the task without waiting for it; its result is then a ``ClosedError``."""
        self._thread.post_unless_ended(self._cancel)

    def _spawn(self) -> None:
        if sniffio := sys.modules.get("sniffio"):  # the caller may be running another library
            sniffio.current_async_library_cvar.set("asyncio")
        if self._thread.tasks.cancel_scope.cancel_called:
            self.fail(self._thread.closed_error())
        else:
            self._scope = anyio.CancelScope()
            self._thread.tasks.start_soon(self._run, self._scope)

    async def _run(self, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                result: Any = self._function()
                if isawaitable(result):
                    result = await result
                self.has_succeeded = True
                self.send(result)
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001 - raised by result()
            self.fail(error)
        finally:
            if not self.has_arrived:
                self.fail(self._thread.closed_error())
            if self.on_end is not None:
                self.on_end()
        if self._is_cancelled:
            self._cancel()

    def _cancel(self) -> None:
        self._is_cancelled = True
        if self._scope is None:  # the caller was interrupted before it had started the task
            self.fail(self._thread.closed_error())
        elif not self.has_arrived:
            self._scope.cancel()
        elif self.has_succeeded and self._undo is not None:
            undo, self._undo = self._undo, None
            Call[object](self._thread, partial(undo, self._value))._spawn()


def result_of(call: Call[_T]) -> _T:
    """Start ``call``, and wait for its result. An exception in this thread cancels it."""
    try:
        call.start()
        call.wait()
    except BaseException:
        call.cancel()
        raise
    return call.result()


class Block(Generic[_T]):
    """Uses an async context manager in a ``with`` block. One task enters and leaves it."""

    def __init__(self, thread: LoopThread, manager: AbstractAsyncContextManager[_T]) -> None:
        self._thread, self._manager = thread, manager
        self._entered: Reply[_T] = Reply()
        self._task: Call[bool | None] = Call(thread, self._hold)
        self._exception: tuple[Any, ...] = (None, None, None)

    def __enter__(self) -> _T:
        try:
            self._task.start()
            while not self._entered.wait(WAIT_S):
                if self._task.has_arrived or self._thread.has_ended:
                    self._entered.fail(self._thread.closed_error())
        except BaseException:
            self._task.cancel()
            raise
        return self._entered.result()

    def __exit__(self, *exception: Any) -> bool | None:
        if is_inherited(self._thread) or self._thread.is_stopping:
            return None  # the loop's end has cancelled the block
        self._thread.check_other_thread()
        try:
            self._exception = exception
            self._thread.post_unless_ended(self._leaving.set)
            self._task.wait()
        except BaseException:
            self._task.cancel()
            raise
        return self._task.result()

    async def _hold(self) -> bool | None:
        self._leaving = anyio.Event()
        try:
            value = await self._manager.__aenter__()
        except Exception as error:  # noqa: BLE001 - raised by __enter__
            self._entered.fail(error)
            return None
        self._thread.blocks.add(self)
        self._entered.send(value)
        try:
            await self._leaving.wait()
        except BaseException as error:
            if not await self._manager.__aexit__(type(error), error, error.__traceback__):
                raise
            return None
        else:
            return await self._manager.__aexit__(*self._exception)
        finally:
            self._thread.blocks.discard(self)


class LoopThread:
    """An asyncio loop that runs during a ``with`` block. Its errors call its owner ``noun``.

    Leaving the block cancels all tasks, and waits for them. So does the program's exit, briefly.
    """

    tasks: TaskGroup

    def __init__(self, name: str, noun: str, *, use_uvloop: bool = False) -> None:
        self.is_open = False
        """Whether calls are accepted."""
        self.is_stopping = self.has_ended = False
        self.blocks: set[Block[Any]] = set()
        """The blocks that have been entered and not left."""
        self._noun, self._use_uvloop = noun, use_uvloop
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._identity: int | None = None
        self._schedule: Callable[..., object] | None = None
        self._started: Reply[None] = Reply()
        self._ended: Reply[None] = Reply()

    def __enter__(self) -> Self:
        refuse_after_fork(self, self._noun)
        at_exit(_stop_all)
        try:
            self._thread.start()
            self._started.wait()
            self._started.result()
            self.is_open = True
        except BaseException:
            self.stop_soon()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if not is_inherited(self):
            self.stop_soon()
            if not (self.is_current() or sys.is_finalizing()):  # or the wait would never end
                self._ended.wait()
                self._thread.join()

    def stop_soon(self) -> None:
        """Refuse new calls and cancel all tasks, without waiting. For any thread."""
        self.is_open, self.is_stopping = False, True
        if self._schedule is not None:
            self.post_unless_ended(self.tasks.cancel_scope.cancel)

    def is_current(self) -> bool:
        """Whether the caller runs in the loop's thread."""
        return threading.get_ident() == self._identity

    def closed_error(self) -> ClosedError:
        """The error of a call that the loop's end has cut short."""
        return ClosedError(f"the {self._noun} was closed during this call")

    def post(self, callback: Callable[[], object], context: Context | None = None) -> None:
        """Have the event loop run ``callback``, before any later call of this thread."""
        if not self.is_open:
            raise ClosedError(f"this {self._noun} is not open: use it inside its `with` block")
        self.check_other_thread()
        self.post_unless_ended(callback, context)

    def check_other_thread(self) -> None:
        """Raise ``RuntimeError`` if the caller would block the loop by waiting for it."""
        if threading.get_ident() == self._identity:
            raise RuntimeError(f"a blocking call cannot be made from the {self._noun}'s event loop")

    def post_unless_ended(
        self, callback: Callable[[], object], context: Context | None = None
    ) -> None:
        """Like :meth:`post`, but also while the loop stops, and without effect after that."""
        if self._schedule is not None:
            try:
                self._schedule(callback, context=context or self._context.copy())
            except (RuntimeError, ValueError, OSError):
                if self._schedule is not None:  # an interrupt, because the loop still runs
                    raise

    @overload
    def call(
        self, function: Callable[_P, Awaitable[_T]], *args: _P.args, **kwargs: _P.kwargs
    ) -> _T: ...

    @overload
    def call(self, function: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T: ...

    def call(self, function: Callable[..., object], *args: object, **kwargs: object) -> object:
        """Run ``function`` in the event loop and wait. An interrupt, such as Ctrl-C, cancels it."""
        return result_of(Call[object](self, partial(function, *args, **kwargs)))

    def _run(self) -> None:
        _running.add(self)
        self._identity = threading.get_ident()
        try:
            options = {"use_uvloop": self._use_uvloop}
            # From Python 3.14, a thread may inherit the variables that name the caller's loop.
            Context().run(lambda: anyio.run(self._serve, backend_options=options))
        except BaseException as error:
            if self._started.has_arrived:
                raise
            self._started.fail(error)
        finally:
            self.is_open, self.has_ended, self._identity = False, True, None
            _running.discard(self)
            self._ended.send(None)

    async def _serve(self) -> None:
        self._context = copy_context()
        with _scheduler(asyncio.get_running_loop()) as schedule:
            try:
                async with anyio.create_task_group() as self.tasks:
                    self._schedule = schedule
                    self._started.send(None)
                    if not self.is_stopping:  # else the caller was interrupted while it waited
                        await anyio.sleep_forever()
            finally:
                self._schedule = None


@contextmanager
def _scheduler(loop: asyncio.AbstractEventLoop) -> Iterator[Callable[..., object]]:
    """Yield ``call_soon_threadsafe``, or for asyncio's own loop a replacement.

    That loop's method ignores any ``OSError``, which includes a handler's ``TimeoutError``.
    """
    if not isinstance(loop, asyncio.BaseEventLoop):
        yield loop.call_soon_threadsafe
        return
    posted: deque[tuple[Callable[[], object], Context]] = deque()
    descriptors = os.pipe()
    reading_end, writing_end = FileIO(descriptors[0], "r"), FileIO(descriptors[1], "w")

    def schedule(callback: Callable[[], object], context: Context) -> None:
        posted.append((callback, context))
        writing_end.write(b"\0")  # does nothing if the pipe is full of unread wake-ups

    def run_posted() -> None:
        reading_end.read(4096)
        while posted:
            callback, context = posted.popleft()
            loop.call_soon(callback, context=context)

    with reading_end, writing_end:
        keep_private(reading_end, writing_end)
        os.set_blocking(writing_end.fileno(), False)
        loop.add_reader(reading_end, run_posted)
        try:
            yield schedule
        finally:
            loop.remove_reader(reading_end)


def _stop_all() -> None:
    """Leave the open blocks, so that nodes deliver their rows and tell their peers; then stop."""
    threads = [thread for thread in _running.copy() if not is_inherited(thread)]
    blocks = [(thread, block) for thread in threads for block in thread.blocks.copy()]
    for thread, block in blocks:
        thread.is_open = False
        thread.post_unless_ended(block._leaving.set)
    deadline = time.monotonic() + EXIT_LEAVE_S
    for thread, block in blocks:
        problem = f"it has not closed within {EXIT_LEAVE_S:g} s, so rows that it sent may be lost"
        if block._task.wait(deadline - time.monotonic()):
            problem = "; ".join(map(str, block._task._errors))
        if problem and not thread.is_stopping:
            _log.warning("the program exits with an open %s: %s", thread._noun, problem)
    for thread in threads:
        thread.stop_soon()
    deadline = time.monotonic() + EXIT_CANCEL_S
    for thread in threads:
        thread._ended.wait(deadline - time.monotonic())
