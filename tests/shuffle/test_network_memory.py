"""The memory that a node really retains for the network, as the allocators count it.

Virtual time passes only when every task is blocked, so a sleep ends when nothing more can be sent.
"""

import copy
import pickle
from dataclasses import replace
from unittest.mock import patch

import anyio
import numpy as np
import pyarrow as pa
import pytest

from laminar import BroadcastPartitioner, CustomPartitioner, Data, Exchange, ShuffleConfig
from laminar.node.settings import read_config
from laminar.shuffle.retained.fetcher import Fetcher
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from tests.arrow_memory import retained_bytes
from tests.shuffle.star import BUDGET, simulated
from tests.wiring import KIB, MIB


def fresh(size_bytes, text=False):
    """A batch in memory of its own."""
    numbers = pa.array(np.arange(size_bytes // 16))
    other = numbers.cast(pa.string()) if text else np.ones(len(numbers))
    return pa.record_batch({"n": numbers, "other": other})


async def consume(receiver):
    async for _ in receiver:
        pass


@pytest.mark.sampled
@pytest.mark.parametrize("calls", ["one per batch", "one"])
@pytest.mark.parametrize("share", [10, 100])
@simulated
@pytest.mark.slow
async def test_a_stalled_peer_does_not_keep_the_batches_of_which_it_gets_few_rows(
    share, calls, world
):
    peers = await world.start(2)
    world.pause(peers[:1])
    world.tasks.start_soon(consume, world.receivers[peers[1]])
    by_row = CustomPartitioner(lambda batch: np.sign(np.arange(len(batch)) % share), peers)
    ends = {"sender": world.senders["hub"], "receiver": world.receivers["hub"]}
    exchange = Exchange("x", **ends, partitioner=by_row, inputs=[])

    def batches():
        for _ in range(40):
            yield fresh(MIB // 2)
        sizes.append(retained())

    sizes = []
    with retained_bytes() as retained:
        reader = pa.RecordBatchReader.from_batches(fresh(0).schema, batches())
        for each in [reader] if calls == "one" else reader:
            await exchange.send(each)
    assert sizes[0] < BUDGET


@pytest.mark.sampled
@pytest.mark.parametrize("text", [False, True])
@pytest.mark.parametrize("rows", [1, 1000, 6000])
@pytest.mark.parametrize("source", ["built", "decoded", "broadcast"])
@simulated
@pytest.mark.slow
async def test_queued_slices_do_not_keep_their_parents(source, rows, text, world):
    peers = await world.start(2)
    world.pause(peers)
    ends = {"sender": world.senders["hub"], "receiver": world.receivers["hub"]}
    exchange = Exchange("x", **ends, partitioner=BroadcastPartitioner(peers), inputs=[])
    with retained_bytes() as retained:
        for _ in range(20):
            batch = fresh(MIB, text)
            if source == "decoded":
                batch = pa.ipc.read_record_batch(batch.serialize(), batch.schema)
            if source == "broadcast":
                await exchange.send(batch.slice(8, rows))
            else:
                await world.senders["hub"].send_to(peers[0], Data(batch.slice(8, rows)))
        assert retained() < BUDGET / 2


@pytest.mark.slow
@pytest.mark.parametrize("own", range(3))
@simulated
async def test_slices_that_share_some_columns_do_not_keep_their_other_parents(own, world):
    (peer,), shared = await world.start(1), fresh(MIB).column(0)
    world.pause([peer])
    with retained_bytes() as retained:
        for _ in range(40):
            columns = [fresh(MIB).column(0) if n == own else shared for n in range(3)]
            rows = pa.record_batch(columns, names=list("abc")).slice(8, 1)
            world.senders["hub"].try_send(peer, Data(rows))
        assert retained() < BUDGET / 2


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 60])
@simulated
async def test_a_sender_stays_within_its_budget_and_serves_the_one_healthy_peer(count, world):
    healthy, *stalled = await world.start(count)
    world.pause(stalled)
    sender = world.senders["hub"]
    with retained_bytes() as retained:
        for peer in stalled:  # one after the other, so that the first take what they can
            with anyio.move_on_after(0.01):
                while True:
                    await sender.send_to(peer, Data(fresh(200 * KIB)))
        assert BUDGET / 6 < retained() < BUDGET / 2
    world.tasks.start_soon(consume, world.receivers[healthy])
    with anyio.fail_after(2):
        await sender.send_to(healthy, Data(fresh(MIB)))


@pytest.mark.parametrize("count", [3, 60])
@simulated
@pytest.mark.slow
async def test_a_stalled_receiver_stays_within_its_budget_and_loses_nothing(count, world):
    peers, batch = await world.start(count), fresh(200 * KIB)  # all senders share its memory
    with retained_bytes() as retained:
        for peer in peers * (min(600 // count, 12)):
            await world.senders[peer].send_to("hub", Data(batch))
        await anyio.sleep(5)
        assert BUDGET / 6 < retained() < BUDGET * 2 / 3
    for _ in peers * (min(600 // count, 12)):
        assert (await world.receivers["hub"].recv())[1].batch == batch


@pytest.mark.slow
@simulated
async def test_an_explicit_window_applies_to_every_channel(world):
    (peer,), batch = await world.start(1, ShuffleConfig(window_bytes=8 * MIB)), fresh(1000 * KIB)
    for channel in [*map(str, range(12))] * 8:
        world.senders[peer].try_send("hub", Data(batch, channel))
    await world.senders[peer].flush()
    assert len(world.receivers["hub"].drain_available()) == 96


def test_only_a_window_that_is_set_replaces_the_default_budget():
    default, node = ShuffleConfig(), {"node": "a", "shuffle.cluster": "c"}
    copies = (
        replace(default, cluster="c"),
        copy.deepcopy(default),
        pickle.loads(pickle.dumps(default)),
    )
    for config in (*copies, read_config(overrides=node).shuffle):
        assert (config.window_bytes, config.network_budget_bytes) == (8 * MIB, 192 * MIB)
    explicit = read_config(environ={"LAMINAR_SHUFFLE_WINDOW_BYTES": "8388608"}, overrides=node)
    assert explicit.shuffle.network_budget_bytes is None
    assert replace(explicit.shuffle, network_memory_bytes=MIB).network_budget_bytes == MIB


@simulated
@pytest.mark.slow
async def test_a_holder_stays_within_its_budget_with_stalled_readers(world):
    peers, holder = await world.start(40), await world.retained("hub")
    output = await holder.write("s", fresh(8 * MIB), WriteOptions(memory_limit=0))
    readers = [await world.retained(peer) for peer in peers]
    small = await holder.write("s", fresh(KIB), WriteOptions())
    for peer, reader in zip(peers, readers, strict=True):
        await reader.read(ReadOptions.of(small)).read_all()  # so that it has a connection
        world.network.cut("hub", peer, one_way=True)
    # The tasks of leases are memory of the readers, which are in this process too.
    with patch.object(Fetcher, "_lease", lambda *_: None), retained_bytes() as retained:
        reads = [reader.read(ReadOptions.of(output)) for reader in readers]
        await anyio.sleep(1)
        assert BUDGET / 6 < retained() < BUDGET * 2 / 3  # with the simulated sockets and readers
    world.network.heal("hub", peers[-1])
    assert await reads[-1].read_all() == pa.table(fresh(8 * MIB))


@simulated
@pytest.mark.slow
async def test_reads_prefetch_within_the_budget_in_few_requests(world):
    (peer,), reader = await world.start(1), await world.retained("hub")
    holder = await world.retained(peer)
    outputs = [await holder.write("s", fresh(16 * KIB), WriteOptions()) for _ in range(200)]
    large = await holder.write("s", fresh(MIB), WriteOptions())
    with retained_bytes() as retained:
        reads = [reader.read(ReadOptions.of(outputs)) for _ in range(10)]
        reads += [reader.read(ReadOptions.of(large)) for _ in range(50)]
        await anyio.sleep(0.1)
        assert BUDGET / 8 < retained() < BUDGET / 3
        assert len(await reads[9].read_all()) == 200 * KIB
        del reads
        assert retained() < BUDGET / 12
    with patch.object(holder._server, "_respond", wraps=holder._server._respond) as respond:
        await reader.read(ReadOptions.of(outputs)).read_all()
    assert respond.call_count < 40
