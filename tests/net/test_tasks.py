"""Unwinding an object's exit stack preserves the exception of the user's block."""

from contextlib import AsyncExitStack

import anyio
import pytest

from laminar.net.tasks import leave, leave_with
from tests.wiring import limited

pytestmark = pytest.mark.every_loop


class Owner:
    """Owns a task, and awaits during exit."""

    async def __aenter__(self):
        self.stack = AsyncExitStack()
        self.tasks = await self.stack.enter_async_context(anyio.create_task_group())
        self.tasks.start_soon(anyio.sleep_forever)
        return self

    async def __aexit__(self, exc_type, exc, traceback):
        try:
            await anyio.sleep(0.001)
        finally:
            self.tasks.cancel_scope.cancel()
            await leave(self.stack, exc)


@limited
async def test_an_error_of_the_block_is_not_wrapped():
    with pytest.raises(ZeroDivisionError):
        async with Owner():
            raise ZeroDivisionError


@limited
async def test_repeated_cancellation_during_exit_has_no_cyclic_context():
    """On asyncio, a task group follows the contexts of a cancellation to the last one."""
    chain_ends = []

    async def run_owner():
        try:
            async with Owner():
                await anyio.sleep_forever()
        except anyio.get_cancelled_exc_class() as error:
            contexts = [error]
            while contexts[-1].__context__ not in (None, *contexts):
                contexts.append(contexts[-1].__context__)
            chain_ends.append(contexts[-1].__context__)
            contexts[-1].__context__ = None  # else this test would not end
            raise

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run_owner)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert chain_ends == [None]


class Reraiser:
    """As a task group does with its own cancellation."""

    async def __aenter__(self):
        return self

    async def __aexit__(self, exc_type, exc, traceback):
        if exc is not None:
            raise exc


class ExitRecorder:
    def __init__(self):
        self.exceptions = []

    async def __aenter__(self):
        return self

    async def __aexit__(self, exc_type, exc, traceback):
        self.exceptions.append(exc)


async def test_error_of_the_block_is_not_passed_to_the_stack():
    stack, recorder = AsyncExitStack(), ExitRecorder()
    await stack.enter_async_context(recorder)
    await leave(stack, ValueError("of the user"))
    assert recorder.exceptions == [None]


async def test_cancellation_is_passed_to_the_stack():
    stack, recorder = AsyncExitStack(), ExitRecorder()
    await stack.enter_async_context(recorder)
    cancelled = anyio.get_cancelled_exc_class()
    with anyio.CancelScope() as scope:
        scope.cancel()
        try:
            await anyio.sleep_forever()
        except cancelled as error:
            await leave(stack, error)
            raise
    assert [type(error) for error in recorder.exceptions] == [cancelled]


async def test_reraised_error_is_not_its_own_context():
    """Otherwise the next exit stack loops for ever on the cyclic context."""
    stack = AsyncExitStack()
    await stack.enter_async_context(Reraiser())
    try:
        raise KeyError("handled meanwhile")
    except KeyError as handled:
        error = ValueError("raised again")
        error.__context__ = handled
        with pytest.raises(ValueError, match="raised again") as caught:
            await leave_with(stack, error)
    assert caught.value is error
    assert error.__context__ is not error
