"""Barrier alignment in an exchange, over real sockets."""

from collections import Counter
from contextlib import AsyncExitStack

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar.errors import ConfigError
from laminar.model import CheckpointBarrier, CheckpointId
from laminar.shuffle.aligner import Superseded
from laminar.wire.messages import Barrier, Data, End, Watermark
from tests.shuffle.endpoints import BARRIER, SMALL, cluster, summarize
from tests.wiring import KIB, eventually, limited, numbered, rows_of


def by_single_row(event):
    """The summaries of ``event`` as if each row were a batch: small batches may share a step."""
    peer, message = event
    if not isinstance(message, Data):
        return [event]
    return [(peer, [row]) for row in rows_of(message.batch)]


@pytest.mark.slow
@limited
async def test_every_checkpoint_is_a_consistent_cut():
    """Rows are numbered by the checkpoint they come before, and each node has its own speed."""
    checkpoints, seen = 5, {}

    async def run(name, node, number):
        exchange = node.exchange()

        async def send():
            for round_number in range(checkpoints):
                for batch in range(4 + 4 * number):
                    start = 1000 * round_number + 100 * batch
                    await exchange.send(numbered(start, 50, 100 * (1 + number)))
                await exchange.watermark(10 * round_number + number)
                await exchange.barrier(CheckpointBarrier(CheckpointId(round_number)))
            await exchange.end()

        seen[name] = [[]]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            async for _, message in exchange:
                if isinstance(message, Data):
                    seen[name][-1] += rows_of(message.batch)
                elif isinstance(message, Barrier):
                    assert message.barrier.checkpoint_id == len(seen[name]) - 1
                    seen[name].append([])
        statistics = exchange.statistics()
        assert (statistics.aligned, statistics.drops) == (checkpoints, {})
        assert (statistics.inputs, statistics.held_messages, statistics.held_bytes) == (0, 0, 0)

    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, config=SMALL)
        async with anyio.create_task_group() as tasks:
            for number, (name, node) in enumerate(nodes.items()):
                tasks.start_soon(run, name, node, number)
    sent = Counter(
        100 * batch + row for number in range(3) for batch in range(4 + 4 * number)
        for row in range(50)
    )  # fmt: skip
    for number in range(checkpoints):
        rows = [row for node in seen.values() for row in node[number]]
        assert Counter(row - 1000 * number for row in rows) == sent
    assert all(node[checkpoints] == [] for node in seen.values())


@limited
async def test_rows_held_behind_a_barrier_are_not_consumed():
    """The window bounds it; rows of the others still come through, more than a window of them."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b", "c"), SMALL)
        out = {name: nodes[name].exchange(("c",), inputs=[]) for name in ("a", "b")}
        into = nodes["c"].exchange(("c",), inputs=["a", "b"])
        got = []

        async def consume():
            async for event in into:
                got.extend(by_single_row(event))

        async def send_ahead():
            await out["a"].send(numbered(0, 1, 1))
            await out["a"].barrier(BARRIER)
            for row in range(100):
                await out["a"].send(numbered(row, 1, 4 * KIB))
            await out["a"].end()

        def used():
            a = nodes["c"].receiver.statistics().peers.get("a")
            return a.channels["orders"].window_used_bytes if a and a.channels else 0

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(consume)
            tasks.start_soon(send_ahead)
            await eventually(lambda: used() > SMALL.window_bytes - 10 * KIB)
            for row in range(100):
                await out["b"].send(numbered(row, 1, 4 * KIB))
            await eventually(lambda: len(got) == 101)
            held = into.statistics()
            assert (held.aligning, held.missing) == (7, {"b"})
            assert SMALL.window_bytes >= held.held_bytes > SMALL.window_bytes - 10 * KIB
            await eventually(lambda: used() == into.statistics().held_bytes)
            assert ("a", [0]) in got
            assert [event for event in got if event[0] == "b"] == [("b", [n]) for n in range(100)]
            await out["b"].barrier(BARRIER)
            await out["b"].end()
        rest = got[101:]
        assert rest[0] == (None, Barrier(BARRIER, "orders"))
        assert [event for event in rest if event[0] == "a"] == [
            *(("a", [n]) for n in range(100)),
            ("a", End("orders")),
        ]


@limited
async def test_local_input_is_aligned_like_a_remote_one():
    """Its rows are held behind its barrier within its window; the barrier needs no credit."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"), SMALL)
        own = nodes["a"].exchange(("a",), inputs=["a", "b"])
        other = nodes["b"].exchange(("a",), inputs=[])
        sent = []

        async def send():
            await own.send(numbered(0, 15, 4 * KIB))  # the window is full
            await own.barrier(BARRIER)
            sent.append("barrier")
            for row in range(50):
                await own.send(numbered(row, 1, 4 * KIB))
            sent.append("rows")
            await own.end()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            await eventually(lambda: sent == ["barrier"])
            got = [summarize(await anext(own))]
            assert got == [("a", list(range(15)))]
            await other.send(numbered(7, 1))
            assert summarize(await anext(own)) == ("b", [7])
            await eventually(lambda: sent == ["barrier"])
            await other.barrier(BARRIER)
            await other.end()
            got = [single async for event in own for single in by_single_row(event)]
        assert got[0] == (None, Barrier(BARRIER, "orders"))
        assert [event for event in got if event[0] == "a"] == [
            *(("a", [n]) for n in range(50)),
            ("a", End("orders")),
        ]


@limited
async def test_duplicate_barrier_is_emitted_once():
    """Once by the operator, and once by a fan-out over all channels."""
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        sender = nodes["a"].sender
        out = nodes["a"].exchange(("b",), inputs=[])
        await out.barrier(BARRIER)
        await sender.fan_out_barrier(["b"], BARRIER)
        await out.send(numbered(0, 1))
        await out.end()
        into = nodes["b"].exchange(("b",), inputs=["a"])
        assert [summarize(event) async for event in into] == [
            (None, Barrier(BARRIER, "orders")),
            ("a", [0]),
            ("a", End("orders")),
        ]
        assert into.statistics().drops == {"duplicate": 1}


@limited
async def test_skipped_checkpoint_is_superseded_and_abort_unblocks_inputs():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b", "c"))
        out = {name: nodes[name].exchange(("c",), inputs=[]) for name in ("a", "b")}
        into = nodes["c"].exchange(("c",), inputs=["a", "b"])
        got = []

        async def consume():
            async for event in into:
                got.append(summarize(event))

        def checkpoint(number):
            return CheckpointBarrier(CheckpointId(number))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(consume)
            await out["a"].barrier(checkpoint(1))
            await out["a"].send(numbered(1, 1))
            await eventually(lambda: into.statistics().held_messages == 1)
            await out["b"].barrier(checkpoint(2))
            await eventually(lambda: len(got) == 2)
            assert got == [(None, Superseded(1, by=2)), ("a", [1])]
            await out["b"].send(numbered(2, 1))
            await eventually(lambda: into.statistics().held_messages == 1)
            into.abort(2)  # while the consumer waits
            await eventually(lambda: len(got) == 3)
            await out["a"].barrier(checkpoint(2))
            await out["a"].watermark(5)
            for exchange in out.values():
                await exchange.watermark(5)
                await exchange.end()
        assert got[2] == ("b", [2])
        assert (None, Watermark(5, "orders")) in got[3:]
        assert not any(isinstance(message, Barrier) for _, message in got)
        assert into.statistics().drops == {"late": 1}


@limited
async def test_unexpected_sender_is_reported_once_and_not_awaited():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b", "c"), SMALL)
        out = {name: nodes[name].exchange(("c",), inputs=[]) for name in ("a", "b")}
        into = nodes["c"].exchange(("c",), inputs=["a"])
        for _ in range(3):
            await out["b"].send(numbered(0, 1))
            await nodes["b"].sender.flush()
        await out["a"].send(numbered(1, 1))
        await out["a"].barrier(BARRIER)
        await out["a"].end()
        with pytest.raises(ConfigError, match="peer b sends on 'orders' but is not among the inp"):
            await anext(into)
        assert [summarize(event) async for event in into] == [
            ("a", [1]),
            (None, Barrier(BARRIER, "orders")),
            ("a", End("orders")),
        ]
        assert into.statistics().drops == {"stranger": 3}


@limited
async def test_all_consumers_stop_when_the_last_input_ends():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"))
        out = nodes["a"].exchange(("b",), inputs=[])
        into = nodes["b"].exchange(("b",), inputs=["a"])
        got = []

        async def consume():
            async for event in into:
                got.append(summarize(event))

        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(consume)
            await anyio.wait_all_tasks_blocked()
            await out.end()
        assert got == [("a", End("orders"))]


@limited
async def test_a_cancelled_consumer_loses_nothing():
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, ("a", "b"), SMALL)
        out = nodes["a"].exchange(("b",), inputs=[])
        into = nodes["b"].exchange(("b",), inputs=["a"])
        got = []

        async def send():
            for row in range(100):
                await out.send(numbered(row, 1, 4 * KIB))
            await out.end()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send)
            while len(got) < 101:
                with anyio.CancelScope() as scope:
                    scope.cancel()
                    got.extend(by_single_row(await anext(into)))
                await checkpoint()
        assert got == [*(("a", [n]) for n in range(100)), ("a", End("orders"))]
