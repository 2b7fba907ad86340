"""Job topologies that are prone to deadlock: each must finish, checkpoints included.

All windows hold a few rows only, and all rows go through a diamond: one exchange feeds two, which
an operator joins.
"""

from collections import Counter, defaultdict

import anyio
import pytest

from laminar.checkpoint.history import read_history
from laminar.checkpoint.log import StoreLog
from laminar.config import ShuffleConfig
from laminar.errors import PeerLostError
from laminar.partition.keyless_partitioners import SinglePartitioner
from laminar.wire.messages import Barrier, Data
from tests.checkpoint.sums import Sums, expected
from tests.checkpoint.virtual_cluster import NAMES, scenario

TINY = ShuffleConfig(window_bytes=600, target_frame_bytes=300, coalesce_bytes=1)


class Diamond(Sums):
    """Sends each row to both sides; ``pauses`` is each side's delay per batch."""

    def __init__(self, name, outcome, pauses, to=lambda epoch: ["key"]):
        super().__init__(name, outcome, 40, pause_s=0.01)
        self.pauses, self.to = pauses, to
        self.calls = 0

    async def __call__(self, epoch):
        self.calls += 1
        self.sides = {side: Counter() for side in self.pauses}
        self.delivered = defaultdict(set)
        self.aligned = defaultdict(anyio.Event)
        async with (
            epoch.exchange("rows", ["key"]) as rows,
            epoch.exchange("left", self.to(epoch), forwards=True) as left,
            epoch.exchange("right", self.to(epoch), forwards=True) as right,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(self.read, epoch, rows)
            tasks.start_soon(self.join, "left", left)
            tasks.start_soon(self.join, "right", right)
            async for _, message in rows:
                for side in (left, right):
                    if isinstance(message, Data):
                        await side.send(message.batch)
                    elif isinstance(message, Barrier):
                        await side.barrier(message)
            for side in (left, right):
                await side.end()
        assert self.sides["left"] == self.sides["right"]
        self.outcome.totals[self.name] = dict(self.sides["left"])

    async def join(self, side, rows):
        """Align barriers: consume nothing after one until the other side has delivered it."""
        async for _, message in rows:
            if isinstance(message, Data):
                for each in message.batch.to_pylist():
                    self.sides[side][each["key"]] += each["value"]
                await anyio.sleep(self.pauses[side])
            elif isinstance(message, Barrier):
                id_ = message.barrier.checkpoint_id
                self.delivered[id_].add(side)
                if len(self.delivered[id_]) == len(self.pauses):
                    self.aligned[id_].set()
                await self.aligned[id_].wait()


async def run(cluster, works):
    cluster.shuffle = TINY
    cluster.outcome.may_end.set()
    await cluster.run_all(works)
    assert list(cluster.raised.values()) == [None] * len(NAMES)
    history = read_history(StoreLog(cluster.store, "sums"))
    assert history.finished
    assert history.checkpoint.id > 3


@pytest.mark.slow
@scenario
async def test_barriers_are_delivered_behind_rows_without_credit(cluster):
    pauses = {"left": 0.05, "right": 0.05}
    await run(cluster, {name: Diamond(name, cluster.outcome, pauses) for name in NAMES})
    assert cluster.outcome.sum() == expected(40)


@pytest.mark.slow
@scenario
async def test_barriers_align_in_a_diamond_with_one_slow_side(cluster):
    pauses = {"left": 0.0, "right": 0.1}
    await run(cluster, {name: Diamond(name, cluster.outcome, pauses) for name in NAMES})
    assert cluster.outcome.sum() == expected(40)


@pytest.mark.slow
@scenario
async def test_a_node_that_sends_to_itself_with_a_full_window_finishes(cluster):
    def to_itself(epoch):
        return SinglePartitioner(epoch.node)

    pauses = {"left": 0.05, "right": 0.0}
    works = {name: Diamond(name, cluster.outcome, pauses, to_itself) for name in NAMES}
    await run(cluster, works)
    assert cluster.outcome.sum() == expected(40)


@pytest.mark.slow
@scenario
async def test_an_operator_that_abandons_its_exchange_restarts_the_epoch(cluster):
    """The other nodes cannot make progress, so all restart."""

    class FailsOnce(Diamond):
        async def join(self, side, rows):
            if self.calls == 1:
                await anyio.sleep(0.5)
                raise PeerLostError("somebody, as this operator believes")
            await super().join(side, rows)

    pauses = {"left": 0.0, "right": 0.0}
    works = {name: Diamond(name, cluster.outcome, pauses) for name in NAMES}
    works["b"] = FailsOnce("b", cluster.outcome, pauses)
    await run(cluster, works)
    assert cluster.outcome.sum() == expected(40)
