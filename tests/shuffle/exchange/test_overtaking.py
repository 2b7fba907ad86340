"""Unaligned barriers: each row precedes the barrier, follows it, or is overtaken by it."""

from collections import Counter, defaultdict
from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from laminar.errors import ClosedError
from laminar.model import CheckpointBarrier
from laminar.shuffle.aligner import BarrierAligner
from laminar.wire.messages import Barrier, Data, End
from tests.shuffle.endpoints import BARRIER, SMALL, by_row, cluster
from tests.wiring import limited, numbered, rows_of

INPUTS = ("a", "b", "c")
LAST = 3


def barrier(number):
    return Barrier(CheckpointBarrier(number))


def sent_by(peer, counts):
    """``counts`` rows before each barrier, and some after the last."""
    messages = []
    for number, count in enumerate(counts, 1):
        messages += [Data((peer, number, index)) for index in range(count)]
        messages.append(barrier(number) if number <= LAST else End())
    return messages


def rows_in(messages):
    return [message.batch for message in messages if isinstance(message, Data)]


class Operator:
    """Consumes an aligner's output, and lets barriers overtake the unconsumed rows."""

    def __init__(self, every):
        self.aligner = BarrierAligner(INPUTS)
        self.every = every
        self.rows, self.barriers = [], 0

    def take(self):
        turn = self.aligner.take()
        if turn is not None:
            self.see(self.aligner.process(*turn, now=0.0))
        return turn

    def overtake(self):
        """As soon as all inputs have sent the next barrier."""
        wanted = barrier(self.barriers + 1)
        waiting = self.aligner.undelivered(wanted.barrier.checkpoint_id) or {}
        queues = [[message for message, _ in held] for held in waiting.values()]
        if queues and all(wanted in queue for queue in queues):
            overtaken = [row for queue in queues for row in rows_in(queue[: queue.index(wanted)])]
            self.see(self.aligner.overtake(wanted, 0.0), overtaken)

    def see(self, events, overtaken=()):
        messages = [message for _, message in events]
        self.rows += rows_in(messages)
        for message in messages:
            if isinstance(message, Barrier):
                self.barriers += 1
                assert message == barrier(self.barriers)
                before = [row for row in self.every if row[1] <= self.barriers]
                assert sorted([*self.rows, *overtaken]) == sorted(before)


@given(
    st.tuples(*[st.lists(st.integers(0, 3), min_size=LAST + 1, max_size=LAST + 1)] * len(INPUTS)),
    st.lists(st.sampled_from([*INPUTS, "take", "take", "overtake"]), max_size=80),
)
def test_no_row_moves_across_a_barrier(counts, steps):
    to_come = {peer: sent_by(peer, each) for peer, each in zip(INPUTS, counts, strict=True)}
    every = rows_in(message for messages in to_come.values() for message in messages)
    operator = Operator(every)
    for step in [*steps, *(peer for peer in INPUTS for _ in to_come[peer])]:
        if step in ("take", "overtake"):
            getattr(operator, step)()
        elif to_come[step]:
            message = to_come[step].pop(0)
            operator.aligner.put(step, message, last=isinstance(message, End))
    while operator.take():
        pass
    assert operator.barriers == LAST
    assert operator.aligner.done
    assert operator.aligner.statistics().drops == {}
    for peer in INPUTS:
        assert [row for row in operator.rows if row[0] == peer] == [
            r for r in every if r[0] == peer
        ]


class TestExchange:
    @limited
    @pytest.mark.parametrize("compression", [None, "lz4"])
    async def test_barrier_overtakes_full_windows_without_a_consumer(self, compression):
        """Senders blocked on credit do not delay it, and no row is lost or duplicated."""
        config = replace(SMALL, compression=compression)
        sent, overtaken, behind = Counter(), {}, defaultdict(Counter)
        async with AsyncExitStack() as stack:
            nodes = await cluster(stack, ("a", "b"), config)
            exchanges = {
                name: node.exchange(("a", "b"), partitioner=by_row(("a", "b")))
                for name, node in nodes.items()
            }

            async def send(name, first):
                exchange = exchanges[name]
                for start in range(first, first + 3000, 250):  # more than a window for each node
                    batch = numbered(start, 250, 60)
                    sent.update(rows_of(batch))
                    await exchange.send(batch)
                await exchange.barrier(BARRIER)
                await exchange.send(numbered(first + 3000, 10, 60))
                await exchange.end()

            async def overtake(name):
                overtaken[name] = await exchanges[name].overtake(BARRIER.checkpoint_id)
                assert await anext(exchanges[name]) == (None, Barrier(BARRIER, "orders"))

            async with anyio.create_task_group() as senders:
                for number, name in enumerate(nodes):
                    senders.start_soon(send, name, 10_000 * number)
                async with anyio.create_task_group() as tasks:
                    for name in nodes:
                        tasks.start_soon(overtake, name)
                for name in nodes:
                    senders.start_soon(consume, exchanges[name], behind[name])
        before = Counter(
            row for batches in overtaken.values() for batch in batches for row in rows_of(batch)
        )
        assert before == sent
        after = sum(behind.values(), Counter())
        assert after - before == Counter([*range(3000, 3010), *range(13_000, 13_010)])

    @limited
    async def test_finished_checkpoint_or_closed_exchange_is_not_awaited(self):
        async with AsyncExitStack() as stack:
            nodes = await cluster(stack, ("a",))
            exchange = nodes["a"].exchange(("a",))
            await exchange.barrier(BARRIER)
            assert await anext(exchange) == (None, Barrier(BARRIER, "orders"))
            assert await exchange.overtake(BARRIER.checkpoint_id) is None
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(exchange.overtake, BARRIER.checkpoint_id + 1)
                await anyio.wait_all_tasks_blocked()
                await exchange.aclose()
            with pytest.raises(ClosedError):
                await anext(exchange)


async def consume(exchange, rows):
    async for _, message in exchange:
        if isinstance(message, Data):
            rows.update(rows_of(message.batch))
