"""A contract test suite for any implementation of ``MetadataStore``.

::

    @asynccontextmanager
    async def my_stores():
        yield MyStore("a"), MyStore("b")

    async def test_contract():
        await check_metadata(my_stores)

The factory creates two handles on one empty store, representing two nodes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import TypeAlias

import anyio

from laminar.config import MetadataConfig
from laminar.errors import ClosedError, ConfigError, ConflictError, LeaseLostError
from laminar.metadata.store import ABSENT, KEYS_MAX, Item, MetadataStore, Update
from laminar.testing.contract import expect, hold_to

Stores: TypeAlias = tuple[MetadataStore, MetadataStore]
"""Two nodes' handles on one store."""

StoresFactory: TypeAlias = Callable[[], AbstractAsyncContextManager[Stores]]

LIMITS = MetadataConfig()
"""The limits that every store must support."""


async def check_metadata(factory: StoresFactory, *, timeout_seconds: float = 30.0) -> None:
    """Run every check of :data:`METADATA_CHECKS` on a fresh store.

    Raises ``AssertionError``, naming the check, at the first failure.
    """
    for check in METADATA_CHECKS:
        await hold_to(check, factory(), timeout_seconds)


async def everybody_reads_what_was_committed(stores: Stores) -> None:
    """A commit is immediately visible to all nodes, with the transaction's revision."""
    a, b = stores
    expect(await a.get("k"), None)
    expect(await a.scan(), {})
    first = await a.commit({"k": b"1", "l": b""})
    expect(await b.get("k"), Item(b"1", first))
    second = await b.commit({"k": b"2"})
    expect(second > first, True)
    expect(await a.scan(), {"k": Item(b"2", second), "l": Item(b"", first)})
    await a.commit({"k": None, "never there": None})
    expect(await b.get("k"), None)


async def scan_selects_by_prefix(stores: Stores) -> None:
    """Keys are sorted, and may be any text."""
    a, b = stores
    revision = await a.commit(dict.fromkeys(("x/2", "x/1", "y", "x", "x0", "ä/\x00%", "x/ö"), b""))
    expect(list(await b.scan("x/")), ["x/1", "x/2", "x/ö"])
    expect(await b.scan("ä"), {"ä/\0%": Item(b"", revision)})
    expect(list(await b.scan()), ["x", "x/1", "x/2", "x/ö", "x0", "y", "ä/\0%"])


async def scan_returns_more_than_one_message_holds(stores: Stores) -> None:
    """A scan returns all results, regardless of their size."""
    a, b = stores
    value = b"x" * 60_000
    for number in range(7):
        await a.commit({f"k{number}": value})
    found = await b.scan("k")
    expect(
        [(key, item.value == value) for key, item in found.items()],
        [(f"k{number}", True) for number in range(7)],
    )


async def a_transaction_is_done_or_not(stores: Stores) -> None:
    """A transaction is applied in full if all its conditions hold, and otherwise not at all."""
    a, b = stores
    first = await a.commit({"k": b"1"}, {"k": ABSENT, "other": ABSENT})
    for when in ({"k": ABSENT}, {"k": first, "other": first}, {"k": first + 1}):
        try:
            await b.commit({"k": b"no", "other": b"no"}, when)
        except ConflictError as error:
            expect(when[error.key], error.wanted)
            expect(error.found, first if error.key == "k" else ABSENT)
        else:
            raise AssertionError(f"the false condition {when} was accepted")
    expect(await a.scan(), {"k": Item(b"1", first)})
    await b.commit({"k": None, "other": b"yes"}, {"k": first})
    expect(list(await a.scan()), ["other"])


async def nobody_loses_an_increment(stores: Stores) -> None:
    """Concurrent compare-and-set increments lose no update."""

    async def count(store: MetadataStore) -> None:
        for _ in range(3):
            while True:
                item = await store.get("count")
                value, revision = (int(item.value), item.revision) if item else (0, ABSENT)
                with suppress(ConflictError):
                    await store.commit({"count": b"%d" % (value + 1)}, {"count": revision})
                    break

    async with anyio.create_task_group() as tasks:
        for store in stores * 2:
            tasks.start_soon(count, store)
    item = await stores[0].get("count")
    expect(item and item.value, b"12")


async def a_watch_tells_everything_in_order(stores: Stores) -> None:
    """A watch delivers the current state, then each transaction atomically."""
    a, b = stores
    first = await a.commit({"x/1": b"1", "y": b""})
    async with b.watch("x/") as updates:
        update = await anext(updates)
        expect((update.items, update.complete), ({"x/1": Item(b"1", first)}, True))
        second = await a.commit({"x/1": None, "x/2": b"2", "y": b"2"})
        third = await b.commit({"x/2": b"3"})
        await a.commit({"y": b"3", "x/never there": None})
        fourth = await a.commit({"x/2": b"3"})
        expect(
            [await anext(updates) for _ in range(3)],
            [
                Update(second, {"x/1": None, "x/2": Item(b"2", second)}),
                Update(third, {"x/2": Item(b"3", third)}),
                Update(fourth, {"x/2": Item(b"3", fourth)}),
            ],
        )


async def a_watcher_misses_nothing(stores: Stores) -> None:
    """A watcher misses no event when it is slow or cancelled during concurrent writes."""
    a, b = stores

    async def write() -> None:
        for number in range(30):
            await a.commit({f"k{number % 7}": b"%d" % number})

    async with anyio.create_task_group() as tasks, b.watch() as updates:
        state: dict[str, Item] = {}
        tasks.start_soon(write)
        while state.get("k1") is None or state["k1"].value != b"29":
            update: Update | None = None
            with anyio.move_on_after(0.001):
                update = await anext(updates)
            if update is not None:
                apply(update, state)
        expect(state, await a.scan())


async def a_waiting_reader_is_woken(stores: Stores) -> None:
    """A blocked reader wakes on a change, and with an error when the watch is closed."""
    a, b = stores
    received: list[Update] = []
    closed = anyio.Event()

    async def read(updates: AsyncIterator[Update]) -> None:
        try:
            async for update in updates:
                received.append(update)
        except ClosedError:
            closed.set()

    async with anyio.create_task_group() as tasks:
        async with a.watch("k") as updates, a.watch("k") as echo:
            tasks.start_soon(read, updates)
            await anext(echo)
            revision = await b.commit({"k": b""})
            expect((await anext(echo)).items, {"k": Item(b"", revision)})
            while not received or received[-1].revision < revision:  # noqa: ASYNC110 - arrives shortly
                await anyio.sleep(0.001)
        await closed.wait()


async def keys_vanish_with_their_lease(stores: Stores) -> None:
    """Exiting a lease's block deletes its keys, except those overwritten without the lease."""
    a, b = stores
    async with a.lease(5) as lease:
        await a.commit({"mine": b"", "kept": b""}, lease=lease)
        await b.commit({"kept": b"by b"})
        expect(list(await b.scan()), ["kept", "mine"])
    async with b.watch("mine") as updates:
        state: dict[str, Item] = {}
        apply(await anext(updates), state)
        while state:
            apply(await anext(updates), state)
    expect(list(await b.scan()), ["kept"])
    with suppress(LeaseLostError):
        await a.commit({"late": b""}, lease=lease)
        raise AssertionError("an expired lease was accepted")


async def a_lease_lasts_as_long_as_its_block(stores: Stores) -> None:
    """A lease is renewed beyond its duration while its block is open."""
    a, b = stores
    async with a.lease(3) as lease:  # a busy machine may be late to renew it
        await a.commit({"mine": b""}, lease=lease)
        await anyio.sleep(3.5)
        expect(list(await b.scan()), ["mine"])


async def limits_are_enforced(stores: Stores) -> None:
    """Keys and values at the limit are accepted; larger ones are rejected without effect."""
    a, _ = stores
    key, value = "ä" * (LIMITS.key_bytes_max // 2), bytes(LIMITS.value_bytes_max)
    revision = await a.commit({key: value}, {key: ABSENT})
    expect(await a.get(key), Item(value, revision))
    await a.commit({str(number): None for number in range(KEYS_MAX)}, {key: revision})
    await a.commit({key: None})
    wrong: list[dict[str, bytes | None]] = [
        {},
        {"": b""},
        {key + "x": b""},
        {"k": value + b"x"},
        {"k": value, "l": value},
        {"\ud800": b""},
        {str(number): b"" for number in range(KEYS_MAX + 1)},
    ]
    for changes in wrong:
        with suppress(ConfigError):
            await a.commit(changes)
            raise AssertionError(f"{str(changes)[:80]} was accepted")
    with suppress(ConfigError):
        async with a.watch("\ud800"):
            raise AssertionError("a prefix that is not a string was accepted")
    expect(await a.scan(), {})


MetadataCheck: TypeAlias = Callable[[Stores], Awaitable[None]]
"""One contract check, run on an empty store."""

METADATA_CHECKS: tuple[MetadataCheck, ...] = (
    everybody_reads_what_was_committed,
    scan_selects_by_prefix,
    scan_returns_more_than_one_message_holds,
    a_transaction_is_done_or_not,
    nobody_loses_an_increment,
    a_watch_tells_everything_in_order,
    a_watcher_misses_nothing,
    a_waiting_reader_is_woken,
    keys_vanish_with_their_lease,
    a_lease_lasts_as_long_as_its_block,
    limits_are_enforced,
)


def apply(update: Update, state: dict[str, Item]) -> None:
    """Apply a watch's events to ``state``."""
    if update.complete:
        state.clear()
    for key, item in update.items.items():
        state.pop(key, None)
        if item is not None:
            state[key] = item
