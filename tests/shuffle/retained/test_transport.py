"""A reader fetches on its own connections, which are few, and a holder never dials."""

import random
from contextlib import AsyncExitStack
from dataclasses import replace
from unittest.mock import patch

import anyio
import pytest

from laminar import (
    HandshakeRefusedError,
    OutputLostError,
    PeerUnreachableError,
    ShuffleConfig,
    ShuffleReceiver,
    ShuffleSender,
)
from laminar.admin.metrics import METRICS
from laminar.arrow.codec import BatchDecoder
from laminar.shuffle.fetch import pool
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.server import BlockServer
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.testing.certificates import Authority
from laminar.testing.connection import SimulatedStream
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from tests.shuffle.retained.nodes import members, table
from tests.wiring import KIB, MIB, QUICK

ROWS = table(400_000)
SLOW = Faults(delay_s=0.01, buffer_bytes=24 * KIB)
DEFAULT = ShuffleConfig()


class Nodes:
    """Nodes that know no addresses but those in handles."""

    def __init__(self, simulation, stack):
        self.network, self._rng, self._stack = simulation.network, simulation.rng, stack

    async def start(self, name, config=DEFAULT):
        how = {"config": config, "network": self.network.host(name), "rng": self._rng}
        enter = self._stack.enter_async_context
        receiver = await enter(ShuffleReceiver(name, f"{name}:1", **how))
        sender = await enter(ShuffleSender(name, **how))
        return await enter(RetainedOutputs(sender, receiver, random.Random(name)))

    def connections(self, name):
        return len(self.network.streams_of(self.network.host(name)))


def run(scenario, faults=None):
    async def with_nodes(simulation):
        async with AsyncExitStack() as stack:
            return await scenario(Nodes(simulation, stack))

    return simulate(0, with_nodes, faults=faults or Faults()).result


def write(node, rows, **options):
    return node.write("s", rows, WriteOptions(**options))


def read(node, outputs):
    return node.read(ReadOptions.of(outputs)).read_all()


def received_bytes(faults, configs, **options):
    """The bytes that cross the network while b reads an output of a."""
    total, receive = 0, SimulatedStream.receive_into

    async def counting(stream, buffer):
        nonlocal total
        count = await receive(stream, buffer)
        total += count
        return count

    async def scenario(nodes):
        a, b = await nodes.start("a", configs[0]), await nodes.start("b", configs[1])
        assert await read(b, await write(a, ROWS, **options)) == ROWS
        assert b.statistics().fetched_bytes == pytest.approx(ROWS.nbytes, rel=0.02)

    with patch.object(SimulatedStream, "receive_into", counting):
        run(scenario, faults)
    return total


@pytest.mark.parametrize("memory_limit", [0, "1GiB"])
@pytest.mark.parametrize("compression", [None, "auto", "zstd"])
def test_blocks_are_compressed_as_configured_under_tls(tmp_path, compression, memory_limit):
    authority, config = Authority(tmp_path), replace(QUICK, compression=compression)
    configs = [replace(config, tls=authority.certify(name)) for name in "ab"]
    size = received_bytes(SLOW, configs, memory_limit=memory_limit)
    assert size < 0.6 * ROWS.nbytes if compression else size > ROWS.nbytes


@pytest.mark.parametrize(("memory_limit", "bytes_max"), [(0, 3 * MIB), ("1GiB", MIB // 2)])
def test_a_link_that_keeps_breaking_delivers_all_rows(memory_limit, bytes_max):
    faults = Faults(reset=1.0, reset_bytes_max=bytes_max)
    assert received_bytes(faults, [QUICK, QUICK], memory_limit=memory_limit) < 4 * ROWS.nbytes


def test_the_holder_decodes_no_spilled_block_and_never_dials():
    async def scenario(nodes):
        a, b = await nodes.start("a"), await nodes.start("b")
        nodes.network.refuse("a", "b")
        output = await write(a, table(1000), memory_limit=0)
        with patch.object(BatchDecoder, "decode", autospec=True, side_effect=decode) as spy:
            assert await read(b, output) == table(1000)
        assert (spy.call_count, nodes.connections("a")) == (1, 1)

    decode = BatchDecoder.decode
    run(scenario)


def test_connections_are_few_and_end_when_they_are_idle(monkeypatch):
    monkeypatch.setattr(pool, "EXTRA_CONNECTIONS_MAX", 20)

    async def scenario(nodes):
        reader, holders = await nodes.start("r"), [await nodes.start(f"h{n}") for n in range(12)]
        outputs = [await write(holder, table(5)) for holder in holders]
        for some, count in [(outputs[:1], pool.CONNECTIONS_PER_HOLDER_MAX), (outputs, 12 + 20)]:
            reads = [reader.read(ReadOptions.of(some)) for _ in range(40)]
            assert {len(await each.read_all()) for each in reads} == {5 * len(some)}
            assert nodes.connections("r") == count
        await anyio.sleep(pool.EXTRA_IDLE_S + 1)
        assert nodes.connections("r") == 12
        await anyio.sleep(pool.IDLE_S)
        assert (nodes.connections("r"), nodes.connections("h0")) == (0, 0)

    run(scenario)


def test_readers_beyond_the_limit_of_a_holder_take_turns_and_leave_room_for_data():
    async def scenario(nodes):
        holder = await nodes.start("h", ShuffleConfig(connections_max=3))
        output = await write(holder, table(5))
        readers = [await nodes.start(f"r{number}") for number in range(6)]
        for reader in 2 * readers:
            assert await read(reader, output) == table(5)
            assert nodes.connections("h") <= 3
        assert not holder._server._acceptor.drops

    run(scenario)


def test_an_old_connection_is_replaced():
    async def scenario(nodes):
        a, b = (
            await nodes.start("a", ShuffleConfig(connection_age_max_s=20)),
            await nodes.start("b"),
        )
        output, seen = await write(a, table(5)), set()
        for _ in range(10):
            assert await read(b, output) == table(5)
            seen |= a._server._readers.keys()
            await anyio.sleep(5)
        assert len(seen) in (2, 3)

    run(scenario)


@pytest.mark.parametrize(
    ("member", "link", "error", "seconds"),
    [
        (None, "cut", OutputLostError, 30),
        (None, "refuse", OutputLostError, 30),
        ({"gone": False, "is_alive": True}, "cut", PeerUnreachableError, 30),
        ({"gone": False, "is_alive": True}, "refuse", PeerUnreachableError, 30),
        ({"gone": False}, "cut", OutputLostError, 30),
        ({"gone": True}, "cut", OutputLostError, 30),
        ({"gone": True}, "refuse", OutputLostError, 0),
        ({"gone": True, "has_left": True}, "cut", OutputLostError, 0),
    ],
)
def test_an_unreachable_holder_is_lost_unless_it_is_known_to_be_alive(member, link, error, seconds):
    async def scenario(nodes):
        a, b = await nodes.start("a"), await nodes.start("b")
        outputs = [await write(a, table(5)), await write(b, table(5)), await write(a, table(5))]
        if member:
            b.member_changed("b", 1, gone=False)
            b.member_changed("a", outputs[0]._location.incarnation, **member)
        getattr(nodes.network, link)("b", "a")
        began = anyio.current_time()
        with pytest.raises(error) as caught:
            await read(b, outputs)
        assert seconds <= anyio.current_time() - began + 0.01 <= seconds + 3
        assert getattr(caught.value, "outputs", None) == (
            outputs[::2] if error is OutputLostError else None
        )
        assert ("again" in str(caught.value)) == (error is OutputLostError)
        nodes.network.heal("b", "a")
        assert len(await read(b, outputs)) == 15  # the holder has had them all along

    run(scenario)


def test_a_holder_that_was_never_a_member_is_awaited_only_once():
    async def scenario(nodes):
        a, b = await nodes.start("a"), await nodes.start("b")
        output = await write(a, table(5))
        b.member_changed("b", 1, gone=False)
        nodes.network.cut("b", "a")
        for limit_s in (33, 3):
            with anyio.fail_after(limit_s), pytest.raises(OutputLostError):
                await read(b, output)

    run(scenario)


@pytest.mark.parametrize("link", ["cut", "refuse"])
def test_a_reader_without_a_membership_names_all_dead_holders_and_none_that_returns(link):
    async def scenario(nodes):
        reader = await nodes.start("r", ShuffleConfig(network_memory_bytes=1000))
        holders = [await nodes.start(name) for name in "abcd"]
        outputs = [await write(holder, table(500)) for holder in holders]
        await holders[0].drop_output(outputs[0])
        for name in "bcd":
            getattr(nodes.network, link)("r", name)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(heal_later, nodes.network)
            with pytest.raises(OutputLostError) as caught:
                await read(reader, outputs)
        assert caught.value.outputs == [outputs[0], outputs[1], outputs[3]]

    async def heal_later(network):
        await anyio.sleep(15)
        network.heal("r", "c")

    run(scenario)


def test_a_holder_whose_data_connections_are_at_their_limit_is_read():
    async def scenario(nodes):
        holder, reader = (
            await nodes.start("h", ShuffleConfig(connections_max=1)),
            await nodes.start("r"),
        )
        async with AsyncExitStack() as stack:
            senders = [ShuffleSender(name, network=nodes.network.host(name)) for name in "xy"]
            for sender in senders:
                await stack.enter_async_context(sender)
                sender.register_peer("h", "h:1")
                await sender.open_channel("h", "rows")
                await anyio.sleep(1)
            assert [sender.is_alive("h") for sender in senders] == [True, False]
            assert await read(reader, await write(holder, table(5))) == table(5)
            senders[1].close_channel("h", "rows", drop=True)

    run(scenario)


def test_a_frozen_holder_is_lost_after_the_busy_timeout(monkeypatch, caplog):
    async def scenario(nodes):
        a, b = await nodes.start("a"), await nodes.start("b", ShuffleConfig(busy_timeout_s=100))
        output = await write(a, table(5))
        with pytest.raises(OutputLostError, match="busy_timeout_s"):
            await read(b, output)
        assert 100 <= anyio.current_time() <= 103

    monkeypatch.setattr(BlockServer, "_respond", lambda *_: anyio.sleep_forever())
    run(scenario)
    assert caplog.text.count("a read has waited 30 s for a") == 1


def test_a_holder_with_another_key_loses_nothing():
    async def scenario(nodes):
        configs = [ShuffleConfig(keys=(bytes([number]) * 32,)) for number in range(2)]
        a, b = await nodes.start("a", configs[0]), await nodes.start("b", configs[1])
        with anyio.fail_after(1), pytest.raises(HandshakeRefusedError, match="key"):
            await read(b, await write(a, table(5)))

    run(scenario)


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
