"""However often and whenever asyncio cancels a call, it ends, and leaves nothing behind.

``Task.cancel`` ignores AnyIO's shields, and a worker thread then outlives its await. Each scenario
is cancelled at each of its waits in turn, on the nodes of a cluster that must stay usable.
"""

import asyncio
import gc
import threading
from collections import Counter
from functools import partial
from itertools import count

import anyio
import pyarrow as pa
import pytest
import uvloop

from laminar import Data, HashPartitioner, LaminarError, Node, ShuffleReceiver, ShuffleSender
from laminar.shuffle.retained.merge import Merge
from tests.embedding.resources import descriptors
from tests.node.clusters import cluster, config_of
from tests.test_cancellation import Interrupted

ROWS = pa.table({"k": range(2000)})
LIMIT_S = 20


async def run_cancelled(call, first_wait, times):
    """Cancel ``call`` at ``times`` waits from ``first_wait`` on; return whether it got that far."""
    waits = 0

    def at_wait(number):
        nonlocal waits
        waits = number
        if first_wait <= number < first_wait + times:
            task.cancel()

    async def run():
        await Interrupted(call, at_wait)

    task = asyncio.ensure_future(run())
    _, pending = await asyncio.wait([task], timeout=LIMIT_S)
    assert not pending, f"a cancellation at wait {first_wait} leaves the call hanging"
    if not task.cancelled():
        task.result()
        assert waits < first_wait, f"the cancellation at wait {first_wait} was swallowed"
    return waits >= first_wait


async def eventually(measure, expected, first_wait):
    with anyio.move_on_after(LIMIT_S):
        while measure() != expected:  # noqa: ASYNC110 - an abandoned thread sets no event
            await anyio.sleep(0.002)
    assert measure() == expected, f"after a cancellation at wait {first_wait}"


def keys_of(batches):
    return sorted(key for batch in batches for key in batch["k"].to_pylist())


class Scenarios:
    """Each method makes its calls on node ``a``, and checks the rows if it is not cancelled."""

    def __init__(self, a, b, sources, folder):
        self.a, self.b, self.sources = a, b, sources
        self.spilling = {"memory_limit": 0, "spill_dir": folder}
        self.results = []
        self.epochs = count()

    async def write(self):
        self.results.append(await self.a.write_shuffle("new", ROWS, by="k", **self.spilling))

    async def write_async_rows(self):
        async def rows():
            yield ROWS.slice(0, 1000)
            await anyio.lowlevel.checkpoint()
            yield ROWS.slice(1000)

        self.results.append(await self.a.write_shuffle("new", rows(), by="k", **self.spilling))

    async def copy(self):
        whole = await self.b.merge_outputs(self.sources)
        try:
            self.results.append(await self.a.copy_output(whole, **self.spilling))
        finally:
            await self.b.drop_output(whole)

    async def merge(self):
        self.results.append(await self.a.merge_outputs(self.sources, **self.spilling))

    async def drop(self):
        await self.a.write_shuffle("new", ROWS, by="k", **self.spilling)
        await self.a.drop_shuffle("new")

    async def read(self):
        async with self.a.read_shuffle(self.sources) as reader:
            assert keys_of([await reader.read_all()]) == keys_of([ROWS])

    async def exchange(self):
        epoch, batches = next(self.epochs), []

        async def take_part(node, rows):
            partitioner = HashPartitioner(["k"], ["a", "b"])
            async with node.exchange("x", partitioner, epoch=epoch) as exchange:
                await exchange.send(rows)
                await exchange.end()
                batches.extend([it.batch async for _, it in exchange if isinstance(it, Data)])

        await self._on_both(take_part)
        assert keys_of(batches) == keys_of([ROWS])

    async def shuffle(self):
        epoch, batches = next(self.epochs), []

        async def take_part(node, rows):
            options = {"by": "k", "nodes": ["a", "b"], "partitions": 4, "epoch": epoch}
            async with node.shuffle("s", **options, **self.spilling) as shuffle:
                await shuffle.insert(rows.to_reader())
                await shuffle.finish()
                batches.extend(reader.read_all() for _, reader in shuffle)

        await self._on_both(take_part)
        assert keys_of(batches) == keys_of([ROWS])

    async def _on_both(self, take_part):
        peer = asyncio.ensure_future(take_part(self.b, ROWS.slice(1000)))
        self.peer = peer
        await take_part(self.a, ROWS.slice(0, 1000))
        await asyncio.shield(peer)

    async def end_peer(self):
        """The peer's call ends by itself, unless ``a`` was cancelled before it took part."""
        if peer := vars(self).pop("peer", None):
            peer.cancel()
            [outcome] = await asyncio.gather(peer, return_exceptions=True)
            assert outcome is None or isinstance(outcome, LaminarError | asyncio.CancelledError)


CALLS = ["write", "write_async_rows", "copy", "merge", "drop", "read", "exchange", "shuffle"]
LOOPS = [
    pytest.param(asyncio.run, id="selector"),
    pytest.param(uvloop.run, id="libuv", marks=pytest.mark.nightly),
]
TIMES = [pytest.param(1, marks=pytest.mark.nightly), 2, 1000]


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("run", LOOPS)
@pytest.mark.parametrize("times", TIMES)
@pytest.mark.parametrize("name", CALLS)
def test_a_cancelled_call_leaves_no_rows_and_no_files(name, times, run, tmp_path):
    async def sweep():
        async with cluster("a", "b") as (a, b):
            halves = ROWS.slice(0, 1000), ROWS.slice(1000)
            sources = [await b.write_shuffle("old", rows, by="k") for rows in halves]
            scenarios = Scenarios(a, b, sources, tmp_path)
            for first_wait in count(1):
                was_cancelled = await run_cancelled(getattr(scenarios, name)(), first_wait, times)
                await scenarios.end_peer()
                for output in scenarios.results:
                    assert keys_of([await a.read_shuffle(output).read_all()]) == keys_of([ROWS])
                    await a.drop_output(output)
                scenarios.results.clear()
                assert await a.list_outputs() == []
                await eventually(partial(held_by, a, tmp_path), (0, 0, []), first_wait)
                if not was_cancelled:
                    break
        return first_wait

    assert run(sweep()) > 1


def held_by(node, folder):
    retained = node.statistics().retained
    files = [name for name in descriptors() if name.startswith(str(folder))]
    return len(node._retained.store.list_outputs(None)), retained.held_bytes, files


async def use_node():
    async with Node(config_of("a")) as node:
        await node.write_shuffle("s", ROWS, memory_limit=0)


async def use_endpoints():
    async with ShuffleReceiver.bind("b") as receiver, ShuffleSender("a") as sender:
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", Data(ROWS.to_batches()[0]))
        _, message = await receiver.recv()
        assert keys_of([message.batch]) == keys_of([ROWS])


@pytest.mark.slow
@pytest.mark.parametrize("run", LOOPS)
@pytest.mark.parametrize("times", TIMES)
@pytest.mark.parametrize("use", [use_node, use_endpoints])
def test_a_cancelled_block_leaves_no_task_thread_or_socket(use, times, run):
    async def sweep():
        gc.collect()  # closes what earlier tests have dropped
        # The threads and descriptors of other tests can still end at any time.
        earlier_threads, earlier_descriptors = set(threading.enumerate()), Counter(descriptors())
        earlier_tasks = asyncio.all_tasks()

        def new_resources():
            daemons = {thread for thread in threading.enumerate() if thread.daemon}
            opened = Counter(descriptors()) - earlier_descriptors
            return [*asyncio.all_tasks() - earlier_tasks, *daemons - earlier_threads, *opened]

        for first_wait in count(1):
            was_cancelled = await run_cancelled(use(), first_wait, times)
            await eventually(new_resources, [], first_wait)
            if not was_cancelled:
                break
        return first_wait

    assert run(sweep()) > 3


def test_a_merge_step_that_outlives_its_await_leaves_no_temporary_output(monkeypatch):
    is_running, may_continue = threading.Event(), threading.Event()

    def late_steps(merge, *_):
        is_running.set()
        may_continue.wait(LIMIT_S)
        merge.new_temporary()
        yield True

    async def cancel_merge():
        async with Node(config_of("a")) as node:
            source = await node.write_shuffle("s", ROWS)
            task = asyncio.ensure_future(node.merge_outputs([source]))
            await asyncio.to_thread(is_running.wait)
            task.cancel()
            await asyncio.wait([task], timeout=0.05)
            may_continue.set()
            await asyncio.wait([task])
            await node.drop_output(source)
            return node._retained.store.list_outputs(None)

    monkeypatch.setattr(Merge, "steps", late_steps)
    assert asyncio.run(cancel_merge()) == []
