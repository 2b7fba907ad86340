"""Nodes leave and join a running job; a stalled job logs the reason."""

from functools import partial

import anyio
import pyarrow as pa
import pytest

from laminar import Barrier, Data, JobConfig, KeyedState
from tests.checkpoint.virtual_cluster import NAMES, scenario

BATCHES = 30


class Keys:
    """Keeps every key that its node receives."""

    def __init__(self):
        self.state = KeyedState(["k"])

    async def __call__(self, epoch):
        self.state.restore(epoch.state("keys"), epoch.store)
        async with epoch.exchange("rows", ["k"]) as rows, anyio.create_task_group() as tasks:
            tasks.start_soon(self.read, epoch, rows)
            async for _, message in rows:
                if isinstance(message, Data):
                    self.state.put(message.batch)
                elif isinstance(message, Barrier):
                    epoch.save(message, "keys", self.state)

    async def read(self, epoch, rows):
        async with rows.source() as source:
            for n in range(epoch.positions.get("in", 0), BATCHES * (epoch.node == epoch.nodes[0])):
                keys = range(n * 10, n * 10 + 10)
                await source.send(pa.record_batch({"k": keys, "v": keys}), {"in": n + 1})
                await anyio.sleep(0.2)

    @property
    def keys(self):
        return [row["k"] for row in self.state.rows().to_pylist()]


def check(cluster, works, owners):
    assert cluster.raised == dict.fromkeys(NAMES)
    assert sorted(key for work in works.values() for key in work.keys) == [*range(BATCHES * 10)]
    assert [name for name in NAMES if works[name].keys] == list(owners)
    assert [name for name in NAMES if cluster.jobs[name].vnodes] == list(owners)


@pytest.mark.sampled
@pytest.mark.parametrize("every_s", [1, 1000], ids=["saved", "never saved"])
@pytest.mark.parametrize("steps", [["ab"], ["bc"], ["b"], ["ab", "abc"]], ids="-".join)
@pytest.mark.slow
def test_a_removed_node_gives_up_its_state(steps, every_s):
    async def run(cluster):
        works = {name: Keys() for name in NAMES}
        async with anyio.create_task_group() as tasks:
            config = JobConfig(checkpoint_every_s=every_s)
            tasks.start_soon(partial(cluster.run_all, works, config=config))
            for nodes in steps:
                await anyio.sleep(2)
                assert works["a"].keys
                for job in cluster.jobs.values():
                    job.set_nodes(list(nodes))
        check(cluster, works, steps[-1])

    scenario(run)()


@pytest.mark.parametrize("coordinator", [None, "b"])
@pytest.mark.parametrize("joiner", ["a", "c"])
@pytest.mark.slow
def test_a_joining_node_gets_work(joiner, coordinator):
    async def run(cluster):
        works = {name: Keys() for name in NAMES}
        first = [name for name in NAMES if name != joiner]
        start = partial(cluster.run, coordinator=coordinator, config=JobConfig())
        async with anyio.create_task_group() as tasks:
            for name in first:
                tasks.start_soon(partial(start, name, works[name], nodes=first))
            await anyio.sleep(2)
            await start(joiner, works[joiner])
        check(cluster, works, NAMES)

    scenario(run)()


async def without_source(epoch):
    async with epoch.exchange("rows", ["k"]):
        await anyio.sleep_forever()


async def without_consumer(epoch):
    async with epoch.exchange("rows", ["k"]) as rows, rows.source():
        await anyio.sleep_forever()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("nodes", "work", "logged"),
    [
        ("ab", without_source, "epoch 1 has waited 30 s for a, b: still restoring"),
        ("ab", without_consumer, "checkpoint 1 has waited 30 s for a, b: an exchange is not"),
        ("a", without_source, "node b has waited 30 s for work"),
        ("ac", without_source, "epoch 1 has waited 30 s for c (nodes_min is 2)"),
    ],
)
@pytest.mark.slow
def test_a_stall_is_logged_once(nodes, work, logged, caplog):
    async def run(cluster):
        async with anyio.create_task_group() as tasks:
            for name in "ab":
                tasks.start_soon(partial(cluster.run, name, work, nodes=list(nodes)))
            await anyio.sleep(29)
            assert "has waited" not in caplog.text
            await anyio.sleep(8)
            tasks.cancel_scope.cancel()

    scenario(run)()
    assert caplog.text.count(logged) == 1
