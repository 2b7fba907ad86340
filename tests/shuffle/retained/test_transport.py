"""Blocks travel on the fabric's connections, and are served as they are stored."""

from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from laminar import Barrier, CheckpointBarrier, ShuffleReceiver, ShuffleSender
from laminar.admin.metrics import METRICS
from laminar.arrow.codec import BatchDecoder
from laminar.shuffle.retained.options import ReadOptions, WriteOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.testing.certificates import Authority
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.shuffle.retained.nodes import members, table
from tests.shuffle.star import simulated
from tests.wiring import KIB, MIB, QUICK

ROWS = table(400_000)
SLOW = Faults(delay_s=0.01, buffer_bytes=24 * KIB)


def fetch(faults, configs):
    """The statistics of the holder's link, after b has read an output of a."""

    async def scenario(simulation):
        async with AsyncExitStack() as stack:
            enter, senders, nodes = stack.enter_async_context, [], []
            for (name, peer), config in zip(("ab", "ba"), configs, strict=True):
                how = {
                    "config": config,
                    "network": simulation.network.host(name),
                    "rng": simulation.rng,
                }
                receiver = await enter(ShuffleReceiver(name, f"{name}:1", **how))
                senders.append(sender := await enter(ShuffleSender(name, **how)))
                sender.register_peer(peer, f"{peer}:1")
                nodes.append(await enter(RetainedOutputs(sender, receiver, simulation.rng)))
            output = await nodes[0].write("s", ROWS, WriteOptions(memory_limit=0))
            assert await nodes[1].read(ReadOptions.of(output)).read_all() == ROWS
            return senders[0].statistics().peers["b"]

    return simulate(0, scenario, faults=faults).result


@pytest.mark.parametrize("compression", [None, "auto", "zstd"])
def test_blocks_are_compressed_as_configured_under_tls(tmp_path, compression):
    authority, config = Authority(tmp_path), replace(QUICK, compression=compression)
    link = fetch(SLOW, [replace(config, tls=authority.certify(name)) for name in "ab"])
    assert link.bytes_unencoded == pytest.approx(ROWS.nbytes, rel=0.02)
    assert link.bytes_sent < 0.6 * ROWS.nbytes if compression else link.bytes_sent > ROWS.nbytes


def test_a_broken_connection_resumes_without_a_new_request():
    link = fetch(Faults(reset=1.0, reset_bytes_max=3 * MIB), [QUICK, QUICK])
    assert link.connections > 2
    assert link.channels["laminar:blocks"].bytes == pytest.approx(ROWS.nbytes, rel=0.02)


@simulated
async def test_the_holder_decodes_nothing_and_barriers_skip_its_channel(monkeypatch, world):
    (peer,), holder = await world.start(1), await world.retained("hub")
    output = await holder.write("s", table(1000), WriteOptions(by="id", memory_limit=0))
    monkeypatch.delattr(BatchDecoder, "decode")
    assert await (await world.retained(peer)).read(ReadOptions.of(output))._fetch()
    await world.senders["hub"].fan_out_barrier([peer], CheckpointBarrier(1))
    await world.senders["hub"].flush()
    receiver = world.receivers[peer]
    assert receiver.drain_available() == [("hub", Barrier(CheckpointBarrier(1), "connected"))]
    assert receiver.statistics().peers["hub"].channels["laminar:blocks"].frames == 1


def test_metrics_show_held_spilled_and_fetched_bytes():
    with members("ab") as (a, b):
        b.copy_output(a.write_shuffle("s", ROWS, memory_limit=0))
        for node, expected in ((a, {"held", "spilled", "served"}), (b, {"held", "fetched"})):
            found = {
                metric.name.split("_")[2]: value
                for metric in METRICS
                if metric.name.startswith("laminar_retained_") and "bytes" in metric.name
                for _, value in metric.samples(node.statistics())
                if value
            }
            assert found == pytest.approx(dict.fromkeys(expected, ROWS.nbytes), rel=0.02)
