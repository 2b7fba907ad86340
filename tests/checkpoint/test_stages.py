"""Jobs of several stages: final rows, finished sources and ``JobExchange.forward``."""

from dataclasses import replace
from functools import partial
from itertools import takewhile
from unittest.mock import patch

import anyio
import pyarrow as pa
import pytest

from laminar import Barrier, ChannelEndedError, ConfigError, Data, SinglePartitioner, Watermark
from laminar.checkpoint.history import is_finished
from laminar.checkpoint.log import StoreLog
from tests.checkpoint.virtual_cluster import CONFIG, NAMES, scenario

ROW = pa.record_batch({"n": [1]})


async def read(epoch, rows):
    """Each node's source has its own watermark: 10, 20 or 30."""
    async with rows.source() as source:
        await source.watermark(10 * (1 + epoch.nodes.index(epoch.node)))


def two_stages(first, second):
    async def work(epoch):
        async with (
            epoch.exchange("first", ["n"]) as rows,
            epoch.exchange("second", ["n"], forwards=True) as results,
            anyio.create_task_group() as tasks,
        ):
            consume = second(epoch, results)  # opens the sinks
            tasks.start_soon(read, epoch, rows)
            tasks.start_soon(first, rows, results)
            await consume()

    return work


def local_stage(source, first, received):
    """Each node's source feeds a stage of its own. ``received`` has the messages by node."""

    async def work(epoch):
        async with (
            epoch.exchange("local", SinglePartitioner(epoch.node)) as rows,
            epoch.exchange("second", ["n"], forwards=True) as results,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(first, rows, results)
            tasks.start_soon(collect, results, received[epoch.node])
            await source(epoch, rows)

    return work


async def send_at_last_barrier(rows, results):
    async for _, message in rows.forward(results):
        if isinstance(message, Barrier) and message.is_last:
            await results.send(ROW)


async def send_after_loop(rows, results):
    async for _, message in rows:
        if isinstance(message, Barrier):
            await results.barrier(message)
    await results.send(ROW)
    await results.end()


async def only_forward(rows, results):
    async for _ in rows.forward(results):
        pass


async def collect(messages, received):
    received += [message async for _, message in messages]


def collector(received):
    return lambda _, results: partial(collect, results, received)


def count_rows(messages):
    return sum(message.batch.num_rows for message in messages if isinstance(message, Data))


def writer(committed, *, prepares_after_loop=False, skips_empty=False):
    def second(epoch, results):
        sink = epoch.sink("out", committed.extend)

        async def write():
            pending = []
            async for _, message in results:
                pending.append(message)
                if isinstance(message, Barrier) and (count_rows(pending) or not skips_empty):
                    sink.prepare(message, partial(count_rows, pending))
                    pending, barrier = [], message
            if prepares_after_loop:
                sink.prepare(barrier, partial(count_rows, pending))

        return write

    return second


async def run_alone(cluster, work):
    """Return the error of the job on one node, if any."""
    await cluster.run("a", work, nodes=["a"])
    return cluster.raised["a"]


@scenario
async def test_a_sink_that_would_lose_trailing_rows_fails_every_run(cluster):
    for _ in range(2):
        error = await run_alone(cluster, two_stages(send_after_loop, writer([])))
        assert isinstance(error, ConfigError)
        assert "would lose 1 rows" in str(error)
        assert not is_finished(StoreLog(cluster.store, "sums"))


@scenario
async def test_trailing_rows_fail_any_consumer_until_they_are_sent_in_time(cluster):
    writers = writer([], skips_empty=True), writer([], prepares_after_loop=True)
    for consumer in (collector([]), *writers):
        error = await run_alone(cluster, two_stages(send_after_loop, consumer))
        assert isinstance(error, ConfigError)
        assert "would lose 1 rows" in str(error)
    committed = []
    assert await run_alone(cluster, two_stages(send_at_last_barrier, writer(committed))) is None
    assert sum(committed) == 1


@scenario
async def test_a_watermark_after_the_last_barrier_of_a_sink_fails_the_job(cluster):
    async def first(rows, results, *, is_in_time):
        async for _, message in rows:
            if isinstance(message, Barrier):
                if message.is_last and is_in_time:
                    await results.watermark(2**63 - 1)
                await results.barrier(message)
        await results.watermark(2**63 - 1)
        await results.end()

    error = await run_alone(cluster, two_stages(partial(first, is_in_time=False), writer([])))
    assert "a watermark followed the last barrier" in str(error)
    assert await run_alone(cluster, two_stages(partial(first, is_in_time=True), writer([]))) is None


@scenario
async def test_rows_that_are_sent_at_the_last_barrier_are_committed(cluster):
    committed = []
    work = two_stages(send_at_last_barrier, writer(committed))
    await cluster.run_all(dict.fromkeys(NAMES, work))
    assert list(cluster.raised.values()) == [None] * len(NAMES)
    assert sum(committed) == len(NAMES)


@scenario
async def test_finished_sources_release_the_highest_watermark_before_the_last_barrier(cluster):
    received = {name: [] for name in NAMES}
    await cluster.run_all(
        {name: two_stages(only_forward, collector(received[name])) for name in NAMES}
    )
    for messages in received.values():
        *_, watermark, barrier = (m for m in messages if isinstance(m, Watermark | Barrier))
        assert (watermark.timestamp, barrier.is_last) == (30, True)


@scenario
async def test_sources_that_the_next_run_continues_keep_their_watermarks(cluster):
    received = []
    works = dict.fromkeys(NAMES, two_stages(only_forward, collector(received)))
    await cluster.run_all(works, coordinator="a", config=replace(CONFIG, finishes=False))
    assert {message.timestamp for message in received if isinstance(message, Watermark)} == {10}


@scenario
async def test_the_final_rows_of_a_stage_whose_only_source_has_finished_are_not_late(cluster):
    received = {name: [] for name in NAMES}
    await cluster.run_all(dict.fromkeys(NAMES, local_stage(read, send_at_last_barrier, received)))
    (messages,) = filter(count_rows, received.values())
    early = takewhile(lambda message: not isinstance(message, Barrier), messages)
    assert [message.timestamp for message in early if isinstance(message, Watermark)] == [10]


@scenario
async def test_a_node_that_does_not_consume_an_exchange_cannot_forward_it(cluster):
    async def work(epoch):
        async with (
            epoch.exchange("gathered", SinglePartitioner("b"), inputs=["a"]) as rows,
            epoch.exchange("second", ["n"], forwards=True) as results,
        ):
            await only_forward(rows, results)

    await cluster.run_all(dict.fromkeys(NAMES, work))
    errors = [error for error in cluster.raised.values() if isinstance(error, ConfigError)]
    assert errors
    assert all("list only the consumers of sums/gathered" in str(error) for error in errors)


@scenario
async def test_a_high_watermark_releases_the_local_stage_of_a_source_without_a_split(cluster):
    received = []

    async def source(epoch, rows):
        async with rows.source() as opened:
            await opened.watermark(7 if epoch.node == "a" else 2**63 - 1)

    work = local_stage(source, only_forward, dict.fromkeys(NAMES, received))
    await cluster.run_all(dict.fromkeys(NAMES, work))
    events = [message for message in received if isinstance(message, Watermark | Barrier)]
    assert (events[0].timestamp, events.count(events[0])) == (7, len(NAMES))


@scenario
async def test_a_loop_that_ends_at_the_last_barrier_fails_the_job(cluster):
    async def consume(results):
        async for _, message in results:
            if isinstance(message, Barrier) and message.is_last:
                break

    work = two_stages(only_forward, lambda _, results: partial(consume, results))
    error = await run_alone(cluster, work)
    assert isinstance(error, ConfigError)
    assert "iterate until the exchange ends" in str(error)


@scenario
async def test_a_watermark_after_an_idle_period_does_not_overtake_the_rows_of_a_slow_node(cluster):
    received = {name: [] for name in NAMES}

    async def slow(rows, results):
        async for _, message in rows.forward(results):
            if isinstance(message, Data):
                await anyio.sleep(1)
                await results.send(message.batch)

    async def work(epoch):
        async with (
            epoch.exchange("first", ["n"], aligned=True) as rows,
            epoch.exchange("second", ["n"], forwards=True, aligned=True) as results,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(slow, rows, results)
            tasks.start_soon(collect, results, received[epoch.node])
            async with rows.source() as source:
                if epoch.node == "a":
                    await source.idle()
                    await anyio.sleep(1)
                    await source.watermark(1)
                    async with source.atomic({}):
                        await rows.send(ROW)
                        await rows.watermark(5)

    await cluster.run_all(dict.fromkeys(NAMES, work))
    (messages,) = filter(count_rows, received.values())
    *_, rows, watermark = (m for m in messages if isinstance(m, Data | Watermark))
    assert (rows.batch, watermark.timestamp) == (ROW, 5)


@scenario
async def test_rows_follow_a_barrier_whose_forwarding_was_cancelled(cluster):
    async def first(rows, results):
        messages = rows.forward(results)
        async for _, message in messages:
            if isinstance(message, Barrier):
                with (
                    patch.object(results._exchange, "barrier", lambda _: anyio.sleep_forever()),
                    anyio.move_on_after(1),
                ):
                    await anext(messages)
                await results.send(ROW)

    received = []
    error = await run_alone(cluster, two_stages(first, collector(received)))
    assert "would lose 1 rows that followed the last barrier" in str(error)
    kinds = [type(message) for message in received if isinstance(message, Barrier | Data)]
    assert kinds == [Barrier, Data]


async def send_after_forward(rows, results):
    await only_forward(rows, results)
    await results.send(ROW)


async def forward_twice(rows, results):
    rows.forward(results)
    rows.forward(results)


async def forward_to_source(rows, results):
    results.forward(rows)


@pytest.mark.parametrize(
    ("first", "kind", "text"),
    [
        (send_after_forward, ChannelEndedError, "send final rows at the barrier"),
        (send_after_loop, ConfigError, "rows followed the last barrier"),
        (forward_twice, ConfigError, "already forwards"),
        (forward_to_source, ConfigError, "forwards=True"),
    ],
)
def test_misuse_of_forward_fails_the_job(first, kind, text):
    @scenario
    async def run(cluster):
        work = two_stages(first, lambda _, results: partial(collect, results.forward(), []))
        error = await run_alone(cluster, work)
        assert isinstance(error, kind)
        assert text in str(error)

    run()
