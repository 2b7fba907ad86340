"""A fetch or a drop survives a cut, or a damaged block, at every byte of its connection."""

import random
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count, product
from typing import NamedTuple

import anyio
import pyarrow as pa
import pytest

from laminar.arrow.buffer import blocks, decoding
from laminar.arrow.codec import split_rows
from laminar.errors import PeerUnreachableError
from laminar.shuffle.fetch.messages import decode_answer
from laminar.shuffle.retained.options import WriteOptions
from laminar.shuffle.retained.read_options import ReadOptions
from laminar.shuffle.retained.service import RetainedOutputs
from laminar.testing.faults import Faults
from laminar.testing.simulation import simulate
from laminar.wire.dial_budget import LAST_ATTEMPT_S
from laminar.wire.frames import HEADER, PREFACE, Flag, Kind
from tests.simulation.cluster import Cluster
from tests.simulation.plan import BASE_CONFIG

DIRECTIONS = ("request", "response")
ENDINGS = ("reset", "end of stream")
PAUSE_S = 2 / BASE_CONFIG.handshakes_per_s
"""After each cut, so that the holder admits the next two connections."""


class Shape(NamedTuple):
    outputs: int = 1
    rows: int = 3
    frames_min: int = 1
    """The number of frames that the response must have."""
    is_spilled: bool = False
    has_dictionary: bool = False
    compression: str | None = None


SHAPES = {
    "one frame": Shape(),
    "outputs": Shape(outputs=2),
    "frames": Shape(rows=20, frames_min=2),
    "spilled": Shape(rows=20, frames_min=2, is_spilled=True),
    "dictionary": Shape(rows=14, frames_min=2, has_dictionary=True),
    "spilled dictionaries": Shape(2, 14, 4, is_spilled=True, has_dictionary=True),
    "compressed": Shape(rows=900, frames_min=2, compression="zstd"),
    "measured": Shape(rows=20, frames_min=2, compression="auto"),
}


class Link:
    """The reader's connections. The first one after :meth:`arm` has a fault at one byte."""

    def __init__(self, network) -> None:
        self.dials = {"reader": 0, "holder": 0}
        self.sent = {direction: bytearray() for direction in DIRECTIONS}
        """The bytes of the latest connection."""
        self.network, self.has_struck, self._fault = network, False, None
        for name in self.dials:
            self._watch(network.host(name))

    def arm(self, fault: str, direction: str, position: int) -> None:
        self._fault, self.has_struck = (fault, direction, position), False
        self.dials["reader"] = 0

    def _watch(self, host) -> None:
        async def connect(addr):
            self.dials[host.name] += 1
            stream = await host.network.dial(host, addr)
            for direction, pipe in zip(DIRECTIONS, (stream.outgoing, stream.incoming), strict=True):
                self._tap(stream, direction, pipe)
            return stream

        host.connect = connect

    def _tap(self, stream, direction, pipe) -> None:
        push, has_ended = pipe.push, False
        sent = self.sent[direction] = bytearray()

        def tapped(data, now):
            nonlocal has_ended
            if has_ended:
                return len(data)
            fault, where, position = self._fault or (None, None, 0)
            at = position - pipe.sent
            if where == direction and 0 < at < len(data):
                data = data[:at]
            elif where == direction and at == 0:
                self._fault, self.has_struck, has_ended = None, True, fault in ENDINGS
                if fault == "reset":
                    stream.reset()
                elif has_ended:
                    pipe.finish(now)
                else:
                    push(memoryview(bytes([data[0] ^ 1 << position % 8])), now)
                return 1
            size = push(data, now)
            sent.extend(data[:size])
            return size

        pipe.push = tapped

    def frames(self, direction: str):
        """Yield the kind, flags, positions of the blocks, and body of each frame."""
        data, start = bytes(self.sent[direction]), PREFACE.size
        while start < len(data):
            length, kind, flags, _, size = HEADER.unpack_from(data, start)
            start += HEADER.size
            content = range(start, start + size * (kind == Kind.BLOCKS))
            start = content.stop + length
            yield kind, flags, content, data[content.stop : start]

    def handshake_bytes(self, direction: str) -> int:
        frames = self.frames(direction)
        first = next(it for it in frames if it[0] in (Kind.FETCH, Kind.DROP, Kind.BLOCKS))
        return first[2].start - HEADER.size


class Pair(NamedTuple):
    link: Link
    reader: RetainedOutputs
    holder: RetainedOutputs

    def disconnect(self) -> None:
        pools = self.reader.fetcher.holders.pools
        for pool in pools.by_holder.values():
            pools.close_idle(pool)

    async def write(self, shape: Shape, first: int):
        """Return the rows of a new output, whose partitions alternate, and its handle."""
        numbers = pa.array(range(first, first + shape.rows), pa.int64())
        if shape.has_dictionary:
            numbers = pa.DictionaryArray.from_arrays(pa.array(range(shape.rows)), numbers)
        table, partition = pa.table({"n": numbers}), [row % 2 for row in range(shape.rows)]
        limit = 1 if shape.is_spilled else "1MiB"
        options = WriteOptions(partitions=2, partition=partition, memory_limit=limit)
        rows = numbers.to_pylist()
        return rows[::2] + rows[1::2], await self.holder.write("s", table, options)

    async def prepare_read(self, shape: Shape):
        """Return a function that reads and checks outputs of ``shape``. It has been called once."""
        written = [await self.write(shape, 1000 * number) for number in range(shape.outputs)]
        options = ReadOptions.of([output for _, output in written])

        async def read():
            self.reader.fetcher.header_cache.clear()
            table = await self.reader.read(options).read_all()
            assert table["n"].to_pylist() == [row for rows, _ in written for row in rows]

        await read()
        flags = [flags for kind, flags, *_ in self.link.frames("response") if kind == Kind.BLOCKS]
        assert len(flags) >= shape.frames_min
        assert bool(flags[0] & Flag.COMPRESSED) == (shape.compression == "zstd")
        assert bool(self.holder.statistics().spilled_bytes) == shape.is_spilled
        return read

    async def cut_everywhere(self, call, direction: str, ending: str, start: int = 0) -> None:
        """Repeat ``call``, with a cut before each byte from ``start`` on.

        A connection is new if the handshake is cut too. Otherwise it has answered a call before.
        """
        link, size = self.link, len(self.link.sent[direction])
        assert size > start
        for position in range(start, size):
            if not start:
                self.disconnect()
            link.arm(
                ending, direction, position + (len(link.sent[direction]) - start) * bool(start)
            )
            await call()
            await anyio.sleep(PAUSE_S)
            assert link.has_struck, position
            assert link.dials == {"reader": 1 if start else 2, "holder": 0}, position


@pytest.fixture
def run(monkeypatch):
    """Runs a function of a :class:`Pair` in the simulator."""

    def run(scenario, shape=SHAPES["one frame"]):
        size = 4000 if shape.compression == "zstd" else 100
        config = replace(
            BASE_CONFIG,
            reconnect_timeout_s=3.0,
            target_frame_bytes=size // 4,
            coalesce_bytes=1,
            compression=shape.compression,
        )
        monkeypatch.setattr(blocks, "split_rows", lambda rows, _, n: split_rows(rows, size, n))
        monkeypatch.setattr(decoding, "CACHED_HEADER_BYTES_MIN", 0)  # a repeat then names them

        async def main(simulation):
            link = Link(simulation.network)
            cluster, seeds = Cluster(simulation, dict.fromkeys(link.dials, config)), count()

            @asynccontextmanager
            async def service(name):
                async with cluster.process(name) as process:
                    rng = random.Random(next(seeds))
                    async with RetainedOutputs(process.sender, process.receiver, rng) as outputs:
                        yield outputs
                    process.check_drops()

            async with service("reader") as reader, service("holder") as holder:
                await scenario(pair := Pair(link, reader, holder))
                pair.disconnect()
                await anyio.sleep(1)
                assert link.network.streams_of(link.network.host("holder")) == []
                assert reader.statistics().failed_reads == link.dials["holder"] == 0

        simulate(0, main, faults=Faults(delay_s=0.0, yields=0.0), turns_max=10_000_000)

    return run


def cases(combinations, quick=(), slow=()):
    """All other combinations run nightly."""
    marks = dict.fromkeys(quick, ()) | dict.fromkeys(slow, pytest.mark.slow)
    return [pytest.param(*it, marks=marks.get(it, pytest.mark.nightly)) for it in combinations]


@pytest.mark.parametrize(
    ("name", "direction", "ending"),
    cases(
        product(SHAPES, DIRECTIONS, ENDINGS),
        slow=[("one frame", "request", "reset")],
    ),
)
def test_a_read_survives_a_cut_of_a_new_connection(run, name, direction, ending):
    async def scenario(pair):
        await pair.cut_everywhere(await pair.prepare_read(SHAPES[name]), direction, ending)

    run(scenario, SHAPES[name])


@pytest.mark.parametrize(
    ("name", "direction", "ending"),
    cases(
        product(SHAPES, DIRECTIONS, ENDINGS),
        quick=[("outputs", "request", "reset"), ("one frame", "response", "end of stream")],
        slow=[("frames", "response", "reset")],
    ),
)
def test_a_read_survives_a_cut_of_a_reused_connection(run, name, direction, ending):
    async def scenario(pair):
        read = await pair.prepare_read(SHAPES[name])
        await pair.cut_everywhere(read, direction, ending, pair.link.handshake_bytes(direction))

    run(scenario, SHAPES[name])


@pytest.mark.parametrize(
    ("connection", "direction", "ending"),
    cases(
        product(("new", "reused"), DIRECTIONS, ENDINGS),
        quick=[("reused", "response", "reset")],
    ),
)
def test_a_drop_survives_a_cut(run, connection, direction, ending):
    async def scenario(pair):
        _, kept = await pair.write(Shape(), 0)

        async def drop():
            _, output = await pair.write(Shape(), 0)
            await pair.reader.drop_outputs([output])
            assert await pair.holder.outputs(None) == [kept]

        await drop()
        start = pair.link.handshake_bytes(direction) if connection == "reused" else 0
        await pair.cut_everywhere(drop, direction, ending, start)

    run(scenario)


@pytest.mark.parametrize("name", cases(product(SHAPES), slow=[("one frame",)]))
def test_a_block_that_is_damaged_on_its_way_is_fetched_again(run, name):
    async def scenario(pair):
        link, positions = pair.link, []
        read = await pair.prepare_read(SHAPES[name])
        for kind, _, content, body in link.frames("response"):
            start = content.start
            for size, *_ in decode_answer(body).blocks if kind == Kind.BLOCKS else ():
                positions += range(start, start + size)
                start += size + -size % blocks.ALIGNMENT
        assert positions
        for position in positions:
            pair.disconnect()
            link.arm("flip", "response", position)
            await read()
            await anyio.sleep(PAUSE_S)
            assert link.has_struck, position
            # Some bits of a compressed block have no effect on its content.
            assert link.dials["reader"] in ((1, 2) if name == "compressed" else (2,)), position

    run(scenario, SHAPES[name])


@pytest.mark.parametrize("path", [("reader", "holder"), ("holder", "reader")], ids=DIRECTIONS)
def test_a_distant_holder_that_completes_handshakes_is_not_lost(run, path):
    async def scenario(pair):
        network, written = pair.link.network, [await pair.write(Shape(), 0) for _ in range(16)]
        options = ReadOptions.of([output for _, output in written])
        network.faults = Faults(delay_s=LAST_ATTEMPT_S)
        network.drop_large(*path, 250)
        with pytest.raises(PeerUnreachableError, match="holder, which is up"):
            await pair.reader.read(options).read_all()
        reader = pair.reader.read(options)
        await anyio.sleep(2)
        network.heal(*path)
        table = await reader.read_all()
        assert table["n"].to_pylist() == [row for rows, _ in written for row in rows]

    run(scenario)
