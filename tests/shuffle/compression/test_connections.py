"""Adaptive compression between a sender and a receiver."""

import threading
from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pyarrow as pa
import pytest

from laminar import BroadcastPartitioner, Data, End, ProtocolError, ShuffleReceiver, ShuffleSender
from laminar.arrow.codec import BatchEncoder
from laminar.arrow.compression.codec import HEADER, LANE, SEGMENT, Level, compress
from laminar.arrow.compression.rule import CompressionRule
from laminar.net import records
from laminar.shuffle.compression import bodies
from laminar.testing.certificates import Authority
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from laminar.wire.frames import Flag, Kind
from tests.shuffle.endpoints import cluster
from tests.wiring import KIB, MIB, QUICK, Raw, eventually, limited, numbered

AUTO = replace(QUICK, compression="auto", window_bytes=MIB, coalesce_bytes=1)
BATCHES = [numbered(20_000 * n, 20_000) for n in range(24)]
SLOW = Faults(delay_s=0.01, buffer_bytes=24 * KIB)
FAST = Faults(delay_s=0.00001, buffer_bytes=24 * KIB)


async def transfer(sender, receiver, batches=BATCHES, pause_s=0):
    """Send ``batches``, check their arrival, and return the share of their bytes on the wire."""

    async def send():
        for batch in batches:
            await sender.send_to("b", Data(batch))

    sender.register_peer("b", receiver.local_addr)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(send)
        for batch in batches:
            assert (await receiver.recv())[1].batch.equals(batch, check_metadata=True)
            await anyio.sleep(pause_s)
    link = sender.statistics().peers["b"]
    assert link.connections == 1
    assert link.bytes_unencoded == link.channels["default"].bytes + 16 * link.frames_sent
    return link.bytes_sent / link.bytes_unencoded


def simulated(faults, *, configs=(AUTO, AUTO), **how):
    async def scenario(simulation):
        host, fixed = simulation.network.host, {"rng": simulation.rng, "incarnation": 1}
        network = host("b")
        async with (
            ShuffleReceiver.bind("b", "b:0", config=configs[1], network=network, **fixed) as b,
            ShuffleSender("a", config=configs[0], network=host("a"), **fixed) as a,
        ):
            return await transfer(a, b, **how)

    return simulate(0, scenario, faults=faults)


def test_a_slow_link_is_compressed_and_its_simulation_is_deterministic():
    first, second = simulated(SLOW), simulated(SLOW)
    assert first.result < 0.35
    assert (first.result, first.digest) == (second.result, second.digest)


def test_only_the_sender_needs_the_setting():
    assert simulated(SLOW, configs=(AUTO, QUICK)).result < 0.35
    assert simulated(SLOW, configs=(replace(AUTO, compression=None), AUTO)).result == 1


@pytest.mark.parametrize("large_records", [True, False])
def test_only_a_slow_link_is_compressed_under_tls(tmp_path, monkeypatch, large_records):
    authority = Authority(tmp_path)
    certified = [replace(authority.certify(name), large_records=large_records) for name in "ab"]
    configs = [replace(AUTO, tls=tls) for tls in certified]
    assert simulated(SLOW, configs=configs).result < 0.35
    assert simulated(FAST, configs=configs).result == 1
    monkeypatch.setattr(records, "SMALL_BYTES", MIB)  # as on a connection that has carried much
    large_batches = [numbered(60_000 * n, 60_000) for n in range(16)]
    assert simulated(SLOW, configs=configs, batches=large_batches).result < 0.35


def test_a_fast_link_is_not_compressed_however_slow_the_consumer():
    assert simulated(FAST).result == simulated(FAST, pause_s=0.5).result == 1


@pytest.fixture
def calls(monkeypatch):
    """Compress everything, and record the threads that compress and decompress."""
    threads = {"compress": [], "decompress": []}

    def record(name):
        function = getattr(bodies, name)

        def recorded(*arguments):
            threads[name].append(threading.current_thread())
            return function(*arguments)

        monkeypatch.setattr(bodies, name, recorded)

    for name in threads:
        record(name)
    monkeypatch.setattr(CompressionRule, "choose", lambda rule, size, now: Level.ZSTD)
    return threads


@pytest.mark.every_loop
@limited
async def test_large_frames_are_compressed_and_decompressed_off_the_event_loop(calls):
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, "ab", AUTO)).values()
        assert await transfer(a.sender, b.receiver) < 0.01
        assert sum(a.spy.sent.values()) < 0.01 * sum(batch.nbytes for batch in BATCHES)
    for threads in calls.values():
        assert len(threads) == len(BATCHES)
        assert threading.current_thread() not in threads


@limited
async def test_schemas_and_dictionaries_change_between_compressed_and_plain_frames(calls):
    marker = BATCHES[0].select([]).replace_schema_metadata({"read": "1"})
    noise = pa.record_batch({"x": [bytes(range(256))]})
    words = [
        pa.record_batch({"word": pa.array(list(letters) * 2000).dictionary_encode()})
        for letters in ("ab", "abc", "xy")
    ]
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, "ab", AUTO)).values()
        assert await transfer(a.sender, b.receiver, [*words, marker, noise, *words]) < 0.2


@limited
async def test_a_broadcast_is_compressed_once(calls):
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, "abcd", AUTO)
        by = BroadcastPartitioner(list("bcd"))
        source, *sinks = (node.exchange(partitioner=by, inputs=["a"]) for node in nodes.values())
        for batch in BATCHES[:3]:
            await source.send(batch)
            await nodes["a"].sender.flush()  # or two batches would share a step
        await source.end()
        for sink in sinks:
            assert [m.batch async for _, m in sink if isinstance(m, Data)] == BATCHES[:3]
    assert (len(calls["compress"]), len(calls["decompress"])) == (3, 9)
    assert threading.current_thread() not in calls["decompress"]


@limited
async def test_frames_stay_compressed_and_use_the_credit_of_their_original_size(calls):
    async with AsyncExitStack() as stack:
        a, b = (await cluster(stack, "ab", AUTO)).values()
        for batch in BATCHES[:6]:
            await a.sender.send_to("b", Data(batch))
        await a.sender.flush()
        sent = a.sender.statistics().peers["b"].channels["default"]
        held = b.receiver.statistics().peers["a"].channels["default"]
        assert held.window_used_bytes == sent.window_used_bytes > 6 * BATCHES[0].nbytes
        assert not calls["decompress"]
        got = []
        while len(got) < 6:
            with anyio.move_on_after(0):  # even a consumer that is always cancelled loses nothing
                got.append((await b.receiver.recv())[1].batch)
        assert got == BATCHES[:6]


@pytest.mark.parametrize("compression", ["lz4", "zstd"])
@limited
async def test_explicit_codecs_count_the_bytes_before_compression(compression):
    batch = numbered(0, 1000, 100)
    async with AsyncExitStack() as stack:
        nodes = await cluster(stack, "abc", replace(QUICK, compression=compression))
        by = BroadcastPartitioner(list("bc"))
        source, *_ = (node.exchange(partitioner=by, inputs=["a"]) for node in nodes.values())
        sender = nodes["a"].sender
        await source.send(batch)
        await sender.send_to("b", Data(batch))
        await sender.flush()
        for peer, batches in (("b", 2), ("c", 1)):
            link = sender.statistics().peers[peer]
            assert link.bytes_unencoded == pytest.approx(batches * batch.nbytes, rel=0.01)
            assert link.bytes_sent < link.bytes_unencoded / 4


def compressed(raw, body):
    return raw.frame(Kind.DATA, body, flags=Flag.STREAM_START | Flag.COMPRESSED)


def zeros(size):
    return HEADER.pack(size) + SEGMENT.pack(0, 8, False, size, 0) + LANE.pack(0, False, 0, 0)


@pytest.mark.parametrize(
    ("sizes", "reason"), [([AUTO.max_frame_bytes + 8], "size"), ([600 * KIB] * 2, "credit")]
)
@limited
async def test_small_bodies_cannot_expand_beyond_the_limits(calls, sizes, reason):
    async with ShuffleReceiver.bind("b", config=AUTO) as receiver:
        raw = await Raw.connect(receiver.local_addr)
        await raw.send(*(compressed(raw, zeros(size)) for size in sizes))
        await raw.wait_closed()
        await eventually(lambda: receiver.drops == {reason: 1})
    assert not calls["decompress"]


@pytest.mark.slow
@limited
async def test_a_corrupt_body_closes_only_its_channel():
    body = b"".join(compress(BatchEncoder(MIB).encode(BATCHES[0]).buffers, (), Level.ZSTD).buffers)
    async with ShuffleReceiver.bind("b") as receiver:
        raw = await Raw.connect(receiver.local_addr)
        await raw.send(compressed(raw, body), compressed(raw, body[:-9]), raw.frame(Kind.END))
        assert await receiver.recv() == ("evil", Data(BATCHES[0]))
        with pytest.raises(ProtocolError, match="a compressed body is invalid: it is truncated"):
            await receiver.recv()
        assert End() not in [message for _, message in receiver.drain_available()]
        assert receiver.is_alive("evil")
