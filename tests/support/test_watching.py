"""Watches deliver the newest state of each key, once, to every watcher."""

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import ClosedError
from laminar.support.watching import Watcher, Watchers
from tests.wiring import TEST_LIMIT_S


async def receive(changes, count):
    with anyio.fail_after(TEST_LIMIT_S):
        return [await anext(changes) for _ in range(count)]


@given(
    st.dictionaries(st.sampled_from("abc"), st.integers()),
    st.lists(st.none() | st.tuples(st.sampled_from("abc"), st.integers()), max_size=40),
)
def test_a_lagging_watcher_receives_only_the_newest_value_of_each_key(known, steps):
    """``None`` is a read, which returns the key that has been pending longest."""

    async def run():
        watchers = Watchers()
        pending = dict(known)
        async with watchers.watch(known) as changes:
            for step in [*steps, *[None] * 6]:
                if step is not None:
                    key, number = step
                    watchers.changed(key, (key, number))
                    pending[key] = (key, number)
                elif pending:
                    assert await receive(changes, 1) == [pending.pop(next(iter(pending)))]
            assert not pending
            with anyio.move_on_after(0) as scope:
                await anext(changes)
            assert scope.cancelled_caught

    anyio.run(run)


async def test_only_open_watchers_are_notified():
    watchers = Watchers()
    async with watchers.watch({"a": "old"}) as first:
        async with watchers.watch({}) as second:
            watchers.changed("b", "new")
            assert await receive(first, 2) == ["old", "new"]
            assert await receive(second, 1) == ["new"]
        watchers.changed("c", "later")
        assert await receive(first, 1) == ["later"]
        with pytest.raises(ClosedError):
            await anext(second)


async def test_a_cancelled_reader_loses_nothing():
    watchers = Watchers()
    async with watchers.watch({}) as changes:
        with anyio.move_on_after(0):
            await anext(changes)
        watchers.changed("a", 1)
        received = []
        with anyio.CancelScope() as scope:
            scope.cancel()
            received.append(await anext(changes))
        assert (received or await receive(changes, 1)) == [1]


async def test_all_waiting_readers_are_woken():
    pending, received, ended = [], [], []
    watcher = Watcher(lambda: pending.pop() if pending else None)

    async def read():
        try:
            async for change in watcher:
                received.append(change)
        except ClosedError:
            ended.append(True)

    with anyio.fail_after(TEST_LIMIT_S):
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(read)
            await anyio.wait_all_tasks_blocked()
            pending += ["x", "y"]
            watcher.wake()
            await anyio.wait_all_tasks_blocked()
            assert sorted(received) == ["x", "y"]
            watcher.close()
    assert ended == [True] * 3
